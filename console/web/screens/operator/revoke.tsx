import { useState } from "preact/hooks";
import { get, post, remove, url } from "../../api";
import { refresh, useAnswer } from "../../data";
import { Confirm } from "../../parts/dialog";
import { Loaded } from "../../parts/failure";
import { toast } from "../../parts/toast";
import type { KeyPasswords, ListedKey } from "../../types";

/** Replacing a password can wake a compute on each branch. */
const SLOW = { limitMs: 600_000 };

/** Revokes a key. The role passwords that it has read outlive it, unless they are replaced. */
export function Revoke({ path, revoked, close }: { path: string; revoked: ListedKey; close: () => void }) {
  const of = url`/ogel/v1/api_keys/${revoked.id}`;
  const read = useAnswer(of, () => get<KeyPasswords>(`${of}/passwords`), 0, { isKept: false });
  const [replaces, setReplaces] = useState(false);
  const run = async () => {
    const { problem } = await remove(path + url`/${revoked.id}`);
    refresh(path);
    // An earlier attempt may have revoked the key, and then failed to replace a password.
    if (problem && problem.code !== "NOT_FOUND") return problem;
    toast(`Key ${revoked.name} is revoked`);
    if (!replaces) return;
    const replaced = await post<KeyPasswords>(`${of}/reset_passwords`, undefined, SLOW);
    if (replaced.problem) return replaced.problem;
    const errors = replaced.value.passwords.flatMap(({ role, error }) => (error ? [`${role}: ${error}`] : []));
    if (errors.length === 0) return void toast("Its passwords were replaced");
    return {
      status: 0,
      code: "",
      message: `the key is revoked, but some passwords may still work: ${errors.join("; ")}`,
    };
  };
  return (
    <Confirm title="Revoke key?" action="Revoke key" run={run} close={close}>
      <p>
        Programs that use{" "}
        <strong>
          <bdi>{revoked.name}</bdi>
        </strong>{" "}
        are refused at once, and its console sessions end. This cannot be undone.
      </p>
      <Loaded got={read} what="The passwords that it has read">
        {({ passwords, is_incomplete }) => (
          <>
            {is_incomplete && <p>It may have read passwords before OgelBase recorded that.</p>}
            {passwords.length > 0 && (
              <>
                <p>It has read the passwords of these roles, which remain valid unless you replace them:</p>
                <ul>
                  {passwords.map(({ role, project_name }, position) => (
                    <li key={position}>
                      <bdi>{role}</bdi> in <bdi>{project_name}</bdi>
                    </li>
                  ))}
                </ul>
                <label class="row">
                  <input type="checkbox" checked={replaces} onChange={() => setReplaces(!replaces)} />
                  Replace them. Applications that use them need the new ones.
                </label>
              </>
            )}
          </>
        )}
      </Loaded>
    </Confirm>
  );
}
