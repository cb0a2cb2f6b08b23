import { useGet } from "../data";
import { Empty } from "../parts/empty";
import { Loaded } from "../parts/failure";
import type { KnownHost } from "../types";
import { Addresses } from "./operator/addresses";
import { Drills } from "./operator/drills";
import { Fleet } from "./operator/fleet";
import { Health } from "./operator/health";
import { Hosts } from "./operator/hosts";
import { Keys } from "./operator/keys";
import { Notifications } from "./operator/notifications";

/** For whoever runs the installation. */
export default function Operator() {
  const hosts = useGet<{ hosts: KnownHost[] }>("/ogel/v1/hosts", 10);
  return (
    <div class="stack">
      <div>
        <h1>Operator</h1>
        <p class="muted">Status of the cluster's projects and hosts.</p>
      </div>
      <Health />
      <Fleet />
      <section class="stack operator-part">
        <h2>Hosts</h2>
        <Loaded got={hosts} what="The hosts">
          {({ hosts }) =>
            hosts.length > 0 ? <Hosts hosts={hosts} /> : <Empty title="No host">Computes need a host: `ogel up` starts one on this machine.</Empty>
          }
        </Loaded>
      </section>
      <Drills />
      <Keys />
      <Notifications />
      <Addresses />
    </div>
  );
}
