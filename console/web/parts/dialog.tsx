import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { consequence, type Problem } from "../api";
import { Failure } from "./failure";
import { Field } from "./field";
import { Icon } from "./icon";
import { toast } from "./toast";
import { useValidity, Validity } from "./validity";

interface DialogProps {
  title: string;
  close: () => void;
  /** A change is in progress. The dialog stays open, because closing it would not cancel the change. */
  isBusy?: boolean;
  children: ComponentChildren;
}

/** A window over the page, there as long as it is drawn. Escape closes it. */
export function Dialog({ title, close, isBusy, children }: DialogProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  const heading = useId();
  // At once, not after the next paint: what is typed before the dialog has the focus would be lost.
  useLayoutEffect(() => dialog.current!.showModal(), []);
  return (
    <dialog
      ref={dialog}
      class="dialog"
      aria-labelledby={heading}
      onCancel={(event) => isBusy && event.preventDefault()}
      // Browsers do not let a page prevent a second Escape.
      onClose={() => (isBusy ? dialog.current?.showModal() : close())}
    >
      <header>
        <h2 id={heading}>{title}</h2>
        <button type="button" class="button quiet" aria-label="Close" disabled={isBusy} onClick={close}>
          <Icon name="close" />
        </button>
      </header>
      {children}
    </dialog>
  );
}

interface FormDialogProps {
  title: string;
  /** The label of the button, such as "Create role". */
  action: string;
  /** What a refusal means: "The role was not created". */
  failure: string;
  /** Closes the dialog itself when it is done. */
  run: () => Promise<Problem | undefined>;
  /** Asks the server to stop `run`, which then reports the outcome. Without it, a running change cannot be cancelled. */
  cancel?: () => void;
  close: () => void;
  isDanger?: boolean;
  disabled?: boolean;
  /** The fields. */
  children: ComponentChildren;
}

/** Asks for what is needed to make or change something. A refusal leaves what was typed. */
export function FormDialog(props: FormDialogProps) {
  const { title, action, failure, run, cancel, close, isDanger, disabled, children } = props;
  const [isRunning, setIsRunning] = useState(false);
  const [problem, setProblem] = useState<Problem>();
  const { isValid, report } = useValidity();
  const form = useRef<HTMLFormElement>(null);
  const submit = async (event: Event) => {
    event.preventDefault();
    if (isRunning) return;
    setProblem(undefined);
    setIsRunning(true);
    const found = await run();
    setIsRunning(false);
    setProblem(found);
    // The user has left the screen, or its subject has gone.
    if (found && !form.current) toast(`${consequence(found, failure)}: ${found.message}`, "problem");
  };
  return (
    <Dialog title={title} close={close} isBusy={isRunning}>
      <form ref={form} onSubmit={submit}>
        <Validity.Provider value={report}>{children}</Validity.Provider>
        {problem && <Failure what={failure} problem={problem} />}
        <footer>
          <button type="button" class="button" disabled={isRunning && !cancel} onClick={isRunning ? cancel : close}>
            Cancel
          </button>
          <button
            type="submit"
            class={isDanger ? "button danger" : "button primary"}
            disabled={isRunning || disabled || !isValid}
          >
            {isRunning ? "Working…" : action}
          </button>
        </footer>
      </form>
    </Dialog>
  );
}

interface ConfirmProps extends Pick<FormDialogProps, "title" | "action" | "run" | "close"> {
  /** What is lost, and whether it can be undone. */
  children: ComponentChildren;
  /** Must be typed first, where something is lost for good. */
  name?: string;
}

/** Asks before something is done that cannot be taken back easily. It closes when `run` has succeeded. */
export function Confirm({ children, name, run, ...rest }: ConfirmProps) {
  const [typed, setTyped] = useState("");
  const confirm = async () => {
    const problem = await run();
    if (!problem) rest.close();
    return problem;
  };
  return (
    <FormDialog
      {...rest}
      failure="The operation failed"
      run={confirm}
      isDanger
      disabled={name !== undefined && typed !== name}
    >
      <div class="prose">{children}</div>
      {name !== undefined && (
        <Field
          label={
            <>
              Type <strong class="mono">{name}</strong> to confirm
            </>
          }
        >
          <input
            value={typed}
            onInput={(event) => setTyped(event.currentTarget.value)}
            autocomplete="off"
            spellcheck={false}
            autofocus
          />
        </Field>
      )}
    </FormDialog>
  );
}
