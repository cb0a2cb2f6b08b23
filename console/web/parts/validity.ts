// A field whose text is invalid keeps its previous value, so no action may use that value meanwhile.
import { createContext } from "preact";
import { useCallback, useState } from "preact/hooks";

type Report = (field: string, isValid: boolean) => void;

export const Validity = createContext<Report | undefined>(undefined);

/** Whether all fields below `<Validity.Provider value={report}>` are valid. */
export function useValidity() {
  const [invalid, setInvalid] = useState<string[]>([]);
  const report = useCallback<Report>(
    (field, isValid) => setInvalid((all) => (isValid ? all.filter((one) => one !== field) : [...all, field])),
    [],
  );
  return { isValid: invalid.length === 0, report };
}
