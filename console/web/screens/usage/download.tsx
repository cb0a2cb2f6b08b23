import type { Usage } from "../../types";
import { focus } from "./focus";

interface Props {
  bill: Usage;
  month: string;
  project: string;
}

/** The bill as a file, made here of what is on the screen. */
export function Download({ bill, month, project }: Props) {
  const save = () => {
    const file = URL.createObjectURL(new Blob([focus(bill)], { type: "text/csv" }));
    const link = document.createElement("a");
    link.href = file;
    link.download = ["usage", project, `${month}.csv`].filter(Boolean).join("-");
    link.click();
    // The browser has taken it by then.
    setTimeout(() => URL.revokeObjectURL(file), 60_000);
  };
  return (
    <button class="button" title="In the form of FOCUS 1.4, for tools that compare costs" onClick={save}>
      Download CSV
    </button>
  );
}
