// The first click of a double click can move or replace a button. The second must not press one that the user has not seen.
// Nor may it repeat a request, such as a statement that has ended between the clicks.
import { sentCount } from "./api";

let pressed: { button: Element | null; label?: string; sentCount: number } | undefined;

addEventListener(
  "click",
  (event) => {
    const button = event.target instanceof Element ? event.target.closest("button") : null;
    const label = button?.textContent;
    if (event.detail <= 1) pressed = { button, label, sentCount };
    else if (button && (button !== pressed?.button || label !== pressed.label || sentCount !== pressed.sentCount)) {
      event.preventDefault();
      event.stopPropagation();
    }
  },
  { capture: true },
);
