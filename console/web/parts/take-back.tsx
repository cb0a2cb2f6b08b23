import { useState } from "preact/hooks";
import { url } from "../api";
import { may, onlyIf } from "../permissions";
import type { SessionWanted } from "../sql";
import { ApplyDialog, type Transaction } from "./apply-dialog";
import type { Mark } from "./mark";

/** Where something was committed. */
export interface Place extends Pick<SessionWanted, "database" | "role"> {
  /** Id, or name: the default branch may be another one by now. */
  branch: string;
}

/** The transaction that reverted a change, or that applied it again. */
export interface Taken {
  place: Place;
  transaction: Transaction;
  isReverted: boolean;
}

interface TakeBackProps {
  project: string;
  place: Place;
  mark: Mark;
  done: (taken: Taken) => void;
  disabled?: boolean;
}

/** Undoes the transaction of a mark, and keeps later changes. */
export function TakeBack({ project, place, mark, done, disabled }: TakeBackProps) {
  const [isAsked, setIsAsked] = useState(false);
  const restore = url`/projects/${project}/restore?branch=${place.branch}&at=${new Date(mark.at).toISOString()}`;
  return (
    <>
      <button type="button" class="button" disabled={disabled} title="Undoes this transaction" onClick={() => setIsAsked(true)} {...onlyIf(may("write"))}>
        Revert
      </button>
      {isAsked && (
        <ApplyDialog
          place={{ project, ...place }}
          transaction={{ xid: mark.xid, known_at: new Date(mark.at).toISOString() }}
          title="Revert this change?"
          done={(transaction) => done({ place, transaction, isReverted: true })}
          close={() => setIsAsked(false)}
        >
          <p class="muted">
            Later changes are kept. To discard them too, <a href={restore}>restore the whole branch</a>.
          </p>
        </ApplyDialog>
      )}
    </>
  );
}

interface TakenBackProps {
  project: string;
  taken: Taken;
  /** It was undone, which can be undone. */
  change: (taken: Taken) => void;
}

/** Says what was reverted, and undoes that. */
export function TakenBack({ project, taken: { place, transaction, isReverted }, change }: TakenBackProps) {
  const [isAsked, setIsAsked] = useState(false);
  return (
    <div class="card taken-back">
      <p role="status">
        {isReverted ? "Reverted" : "Applied again"} by transaction {transaction.xid}.
      </p>
      <button type="button" class="button" onClick={() => setIsAsked(true)} {...onlyIf(may("write"))}>
        {isReverted ? "Undo the revert" : "Revert"}
      </button>
      {isAsked && (
        <ApplyDialog
          place={{ project, ...place }}
          transaction={transaction}
          title={`Undo transaction ${transaction.xid}?`}
          done={(transaction) => change({ place, transaction, isReverted: !isReverted })}
          close={() => setIsAsked(false)}
        />
      )}
    </div>
  );
}
