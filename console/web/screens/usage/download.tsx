import { saveFile } from "../../parts/save-file";
import type { Usage } from "../../types";
import { focus } from "./focus";

interface Props {
  bill: Usage;
  month: string;
  project: string;
}

/** The bill as a file, made here of what is on the screen. */
export function Download({ bill, month, project }: Props) {
  const name = ["usage", project, `${month}.csv`].filter(Boolean).join("-");
  const save = () => saveFile(new Blob([focus(bill)], { type: "text/csv" }), name);
  return (
    <button class="button" title="In the form of FOCUS 1.4, for tools that compare costs" onClick={save}>
      Download CSV
    </button>
  );
}
