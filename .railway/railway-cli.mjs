// The commands of Railway's CLI that .railway/deploy uses.
import { spawnSync } from "node:child_process";
import { dirname } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

export const HERE = dirname(fileURLToPath(import.meta.url));
// Earlier versions remove replica limits, plan changes to volumes with backups, and ignore a service's region.
const OLDEST_VERSION = "5.80.0";
const IN_PROGRESS = ["QUEUED", "WAITING", "NEEDS_APPROVAL", "INITIALIZING", "BUILDING", "DEPLOYING"];
const DEPLOYMENT_TIMEOUT_MIN = 20;
// Railway allows 1,000 API requests per hour on the Hobby plan, and each command makes several.
const POLL_INTERVAL_S = 15;
const RATE_LIMITED = /being ratelimited|"RATELIMITED"|429 Too Many Requests/;
// The CLI does not report when the limit ends. Together, these pauses are longer than its period of an hour.
const RATE_LIMIT_PAUSES_S = [1, 10, 60, ...Array(13).fill(300)];
const OWNED_AS_WHOLE_PROJECT = /managed by partial \\?"\*/;

/** An error that the user can fix. */
export class Failure extends Error {
  constructor(message, hint) {
    super(message);
    this.hint = hint;
  }
}

/** Runs a program at the root of the checkout, and returns its output. */
export function run(program, args, { env } = {}) {
  // Railway's SDK runs `$_ --version` to check the CLI's version, so set `_` as a shell would.
  const options = { cwd: dirname(HERE), env: { ...process.env, ...env, _: program }, encoding: "utf8", maxBuffer: Infinity };
  const done = spawnSync(program, args, options);
  if (done.status === 0) return done.stdout.trim();
  if (done.error) throw new Failure(`could not run ${program}: ${done.error.message}`, "Install it, and add it to PATH.");
  // Standard output can contain secrets, so it is searched but never printed.
  const says = (pattern) => pattern.test(done.stdout + done.stderr);
  throw Object.assign(new Failure(`\`${program} ${args.join(" ")}\` failed: ${done.stderr.trim()}`), { says });
}

/** Waits for the end of a rate limit. Every command that the script uses can be repeated safely. */
async function cli(args, options) {
  for (const pause of RATE_LIMIT_PAUSES_S) {
    try {
      return run("railway", args, options);
    } catch (error) {
      if (!error.says?.(RATE_LIMITED)) throw error;
      console.error(`Railway's API limits the rate of requests; retrying in ${pause} s`);
      await sleep(pause * 1000);
    }
  }
  return run("railway", args, options);
}

/** The first result of `probe` that is not false or undefined, if there is one within `minutes`. */
export async function poll(minutes, probe) {
  for (let waited = 0; ; waited += POLL_INTERVAL_S) {
    const found = await probe();
    if (found || waited >= minutes * 60) return found;
    await sleep(POLL_INTERVAL_S * 1000);
  }
}

// Railway may record that an earlier release owns the whole project, and has no command to transfer that to a partial.
let ownsWholeProject = false;
const json = async (args, options) => JSON.parse(await cli([...args, "--json"], options));
// The settings contain secrets, so they must not be arguments, which other users can see.
const passing = (settings) => ({ env: { OGEL_RAILWAY_SETTINGS: JSON.stringify({ ...settings, ownsWholeProject }) } });

export const railway = {
  checkVersion() {
    const version = run("railway", ["--version"]).split(" ").at(-1);
    if (version.localeCompare(OLDEST_VERSION, "en", { numeric: true }) < 0) {
      const hint = `Install version ${OLDEST_VERSION} or later, for example with \`cargo install railwayapp --locked\`.`;
      throw new Failure(`Railway CLI ${version} is too old`, hint);
    }
  },

  /** The changes that `apply` would make, the live resources, and the declared services in order. */
  async plan(settings) {
    const { changeSet, currentGraph, desiredGraph } = await json(["config", "plan"], passing(settings)).catch((error) => {
      if (ownsWholeProject || !error.says?.(OWNED_AS_WHOLE_PROJECT)) throw error;
      ownsWholeProject = true;
      return json(["config", "plan"], passing(settings));
    });
    const services = desiredGraph.resources.filter(({ type }) => type === "service").map(({ name }) => name);
    return { changes: changeSet.changes, live: currentGraph.resources, services };
  },

  /** Every plan reports the live resources, whatever it would change. */
  async liveResources() {
    return (await this.plan({ image: "unused:0", region: "us-west2", pageservers: 1, backups: false, values: {}, live: [] })).live;
  },

  /** Without --confirm-destructive, the CLI refuses to delete anything. */
  apply: (settings) => cli(["config", "apply", "--yes"], passing(settings)),
  redeploy: (service) => cli(["redeploy", "--service", service, "--yes"]),
  /** The value of a sealed variable is null. */
  variables: (service) => json(["variable", "list", "--service", service]),
  latestDeployment: async (service) => (await json(["deployment", "list", "--service", service, "--limit", "1"]))[0],
  isFinished: (deployment) => !IN_PROGRESS.includes(deployment.status),

  /** Waits until the latest deployment is not `previous` and has succeeded or failed. */
  async finishedDeployment(service, previous) {
    const finished = await poll(DEPLOYMENT_TIMEOUT_MIN, async () => {
      const latest = await this.latestDeployment(service);
      return latest && latest.id !== previous?.id && this.isFinished(latest) && latest;
    });
    if (finished) return finished;
    throw new Failure(
      `no deployment of ${service} finished within ${DEPLOYMENT_TIMEOUT_MIN} minutes`,
      "Deploy the service in Railway's dashboard, and repeat this command with the same variables.",
    );
  },
};
