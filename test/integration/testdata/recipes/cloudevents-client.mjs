// Delivers an event twice in each mode, as a broker does if it fails to forward the first reply.
// Prints a line for each mode that says whether the redelivery got the same reply.
import { CloudEvent, HTTP } from "cloudevents";

async function deliver(message) {
  const res = await fetch(process.env.URL, { method: "POST", ...message });
  if (res.status !== 200) throw new Error(`got status ${res.status}`);
  return { headers: Object.fromEntries(res.headers), body: await res.text() };
}

for (const mode of ["binary", "structured"]) {
  const message = HTTP[mode](new CloudEvent({ type: "order.paid", source: "/shop", data: { order: 1001 } }));
  const first = HTTP.toEvent(await deliver(message));
  const again = await deliver(message);
  const same = again.body !== "" && HTTP.toEvent(again).toString() === first.toString();
  console.log(mode, same ? "kept" : "lost");
}
