// Submits the page's form through Inertia's router, as its useForm helper does.
import { router } from "@inertiajs/core";

router.init({
  initialPage: { component: "Create", props: {}, url: location.pathname },
  resolveComponent: (name) => name,
  swapComponent: async () => {},
});
addEventListener("submit", (event) => {
  event.preventDefault();
  router.post("/orders", { item: event.target.item.value }, { onSuccess: () => (window.filled = false) });
});
