import { url } from "../../api";
import type { StoredBranch } from "../../types";

/** The branches whose clients wait in the proxy for a connection. */
export function WaitingClients({ project, branches }: { project: string; branches: StoredBranch[] }) {
  return (
    <>
      {branches.map(({ id, name, endpoints }) => {
        const count = endpoints.reduce((sum, { waiting_clients = 0 }) => sum + waiting_clients, 0);
        if (count === 0) return null;
        return (
          <p key={id} class="failure" role="status" aria-label="Waiting clients">
            <span>
              <strong>{count === 1 ? "1 client is" : `${count} clients are`} waiting</strong> for a connection to{" "}
              <bdi>{name}</bdi>. Look for open transactions in{" "}
              <a href={url`/projects/${project}/queries?branch=${id}`}>Queries</a>.
            </span>
          </p>
        );
      })}
    </>
  );
}
