import { useState } from "preact/hooks";
import { post } from "../../api";
import { FormDialog } from "../../parts/dialog";
import { Field, Select } from "../../parts/field";
import type { AddedDestination, Destination } from "../../types";
import { idsOf } from "./project-ids";

const TYPES: { value: Destination["type"]; name: string }[] = [
  { value: "webhook", name: "Webhook: signed JSON" },
  { value: "slack", name: "Slack, or a compatible chat" },
  { value: "email", name: "E-mail" },
  { value: "heartbeat", name: "Heartbeat: a request every minute while healthy" },
];

const ENCRYPTIONS = [
  { value: "", name: "TLS on port 465, otherwise STARTTLS" },
  { value: "starttls", name: "STARTTLS" },
  { value: "implicit", name: "TLS" },
  { value: "off", name: "None" },
];

const EMPTY = { url: "", name: "", project: "", server: "", from: "", user: "", password: "" };

interface Props {
  path: string;
  done: (added: AddedDestination) => void;
  close: () => void;
}

export function AddDestination({ path, done, close }: Props) {
  const [type, setType] = useState<Destination["type"]>("webhook");
  const [texts, setTexts] = useState(EMPTY);
  const [tls, setTls] = useState("");
  const [failuresOnly, setFailuresOnly] = useState(false);
  const [isEmail, isHeartbeat] = [type === "email", type === "heartbeat"];
  const given = (field: keyof typeof EMPTY) => texts[field].trim() || undefined;
  const run = async () => {
    const projects = await idsOf(isHeartbeat ? "" : texts.project);
    if (projects.problem) return projects.problem;
    const [project, second] = projects.value ?? [];
    if (second) return { status: 0, code: "", message: "a destination is for one project, or for the whole cluster" };
    const login = { user: given("user"), password: texts.password || undefined };
    const { value, problem } = await post<AddedDestination>(path, {
      type,
      url: isEmail ? `mailto:${texts.url.replace(/^\s*mailto:|\s/g, "")}` : given("url"),
      name: given("name"),
      project,
      failures_only: failuresOnly && !isHeartbeat,
      smtp: isEmail ? { server: given("server"), from: given("from"), tls: tls || undefined, ...login } : undefined,
    });
    if (value) done(value);
    return problem;
  };
  const input = (field: keyof typeof EMPTY, label: string, hint?: string, required = false) => (
    <Field label={label} hint={hint}>
      <input
        {...(field === "password" ? { type: "password" } : { type: "text" })}
        value={texts[field]}
        onInput={(event) => setTexts({ ...texts, [field]: event.currentTarget.value })}
        autocomplete="off"
        spellcheck={false}
        required={required}
      />
    </Field>
  );
  return (
    <FormDialog
      title="Add destination"
      action="Add destination"
      failure="The destination was not added"
      run={run}
      close={close}
    >
      <Select label="Type" value={type} options={TYPES} onChange={setType} />
      {isEmail
        ? input("url", "Recipients", "Separated by commas.", true)
        : input("url", "URL", "It is not shown again.", true)}
      {isEmail && (
        <>
          {input("server", "SMTP server", "HOST:PORT", true)}
          {input("from", "Sender", undefined, true)}
          <Select label="Encryption" value={tls} options={ENCRYPTIONS} onChange={setTls} />
          {input("user", "SMTP user", "Empty if the server needs no authentication.")}
          {input("password", "SMTP password")}
        </>
      )}
      {input("name", "Name", "Appears in each message.")}
      {!isHeartbeat && (
        <>
          {input("project", "Project", "Empty for the cluster and all projects.")}
          <label class="row">
            <input type="checkbox" checked={failuresOnly} onChange={() => setFailuresOnly(!failuresOnly)} />
            Only failures, without warnings
          </label>
        </>
      )}
    </FormDialog>
  );
}
