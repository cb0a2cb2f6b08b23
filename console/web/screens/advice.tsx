import { get, url } from "../api";
import { useAnswer } from "../data";
import type { Params } from "../params";
import { Empty } from "../parts/empty";
import { Loaded, sentence } from "../parts/failure";
import { OnBranch } from "../parts/on-branch";
import { may } from "../permissions";
import type { Advice } from "../types";
import { hasRecommendation, Measure } from "./advice/measure";
import { Incomplete, Sql } from "./advice/parts";

/** For a suspended branch, the control plane first starts a temporary copy. */
const LIMIT_MS = 120_000;

export default function AdviceScreen({ project }: Params) {
  return (
    <div class="stack advice">
      <header>
        <h1>Advice</h1>
        <p class="muted">Problems of tables, indexes and sequences. This screen changes nothing on the branch.</p>
      </header>
      <OnBranch project={project}>
        {({ id }) => <OfBranch key={id} path={url`/ogel/v1/projects/${project}/branches/${id}/advice`} />}
      </OnBranch>
    </div>
  );
}

function OfBranch({ path }: { path: string }) {
  const advice = useAnswer<Advice>(path, () => get<Advice>(path, { limitMs: LIMIT_MS }));
  return (
    <>
      {may("write") && <Measure path={`${path}/measure`} />}
      <section class="stack" aria-label="Findings">
        <Loaded got={advice} what="The findings">
          {(value) => <Findings {...value} isAfterIndex={hasRecommendation(`${path}/measure`)} />}
        </Loaded>
      </section>
    </>
  );
}

function Findings({ findings, notes, incomplete, isAfterIndex }: Advice & { isAfterIndex: boolean }) {
  return (
    <>
      {findings.length === 0 ? <Empty title={isAfterIndex ? "No other findings" : "No findings"} /> : <h2>Findings</h2>}
      <Incomplete reasons={incomplete} />
      {findings.map(({ database, title, evidence, remedy, sql }, position) => (
        <article class="card" key={position}>
          <h3>
            <bdi>{title}</bdi> {database && <bdi class="badge">{database}</bdi>}
          </h3>
          <p>{evidence}</p>
          <p>{remedy}</p>
          <Sql name={`SQL of finding ${position + 1}`} statements={sql} />
        </article>
      ))}
      {notes.map((note) => (
        <p class="muted" key={note}>
          {sentence(note)}
        </p>
      ))}
    </>
  );
}
