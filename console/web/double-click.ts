// The first click of a double click can move or replace a button. The second must not press one that the user has not seen.
let pressed: { button: Element | null; label?: string } | undefined;

addEventListener(
  "click",
  (event) => {
    const button = event.target instanceof Element ? event.target.closest("button") : null;
    const label = button?.textContent;
    if (event.detail <= 1) pressed = { button, label };
    else if (button && (button !== pressed?.button || label !== pressed.label)) {
      event.preventDefault();
      event.stopPropagation();
    }
  },
  { capture: true },
);

export {};
