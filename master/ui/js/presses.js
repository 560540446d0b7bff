// One press of a button is one request. This holds for every button, so that no page has to see to it.
let pressed = null;

addEventListener("click", (event) => {
  const button = event.target.closest?.("button");
  if (!button) return;
  // A quick server has answered before the second click of a double click. Switches may be flipped that fast.
  const isSecondClick = event.detail > 1 && !button.matches(".quiet, [aria-pressed]");
  if (isSecondClick || button.ariaDisabled) {
    event.preventDefault();
    event.stopPropagation();
  } else pressed = button;
}, { capture: true });

/** Make the button that was pressed last inert, until the returned function is called. It keeps the focus. */
export function holdButton() {
  const button = pressed;
  if (!button || button.ariaDisabled) return () => {};
  button.ariaDisabled = "true";
  return () => (button.ariaDisabled = null);
}

/** Hold the button for the time of `act`, which may make several requests. */
export async function whileHeld(act) {
  const release = holdButton();
  try {
    return await act();
  } finally {
    release();
  }
}
