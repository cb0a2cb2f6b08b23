import { render } from "preact";
import { useEffect } from "preact/hooks";
import { isLoggedOut } from "./api";
import "./double-click";
import { Failure } from "./parts/failure";
import { Toasts } from "./parts/toast";
import { Lazy } from "./screen";
import { loadSession, session, sessionProblem } from "./session";
import { Shell } from "./shell";
import "./theme";

const loadLogin = () => import("./screens/login");

function App() {
  useEffect(() => void loadSession(), []);
  if (isLoggedOut.value) return <Lazy load={loadLogin} name="Log in" params={{ project: "", branch: "" }} />;
  if (session.value) return <Shell />;
  const problem = sessionProblem.value;
  return problem ? <Failure what="The console cannot start" problem={problem} retry={loadSession} /> : null;
}

render(
  <>
    <App />
    <Toasts />
  </>,
  document.getElementById("app")!,
);
