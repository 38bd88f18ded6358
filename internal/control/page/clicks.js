// Protection for a button that appears, or changes its meaning, where the operator has just
// clicked.

const holdTime = 500; // milliseconds

// guardButton calls onClick for each click on button, except for the later clicks of a double-click
// and the repeats of a held key. It returns a function that makes the button ignore all clicks for
// half a second. The button isn't disabled meanwhile, because it would lose the focus.
export function guardButton(button, onClick) {
  let timer;
  button.addEventListener("keydown", (event) => {
    if (event.repeat && ["Enter", " "].includes(event.key)) event.preventDefault();
  });
  button.addEventListener("click", (event) => {
    if (!button.ariaDisabled && event.detail <= 1) onClick();
  });

  return function hold() {
    button.ariaDisabled = "true";
    clearTimeout(timer);
    timer = setTimeout(() => { button.ariaDisabled = null; }, holdTime);
  };
}
