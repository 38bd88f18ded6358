// A subscriber that reports each event to LEDGER and replies with a new event in the same mode.
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { CloudEvent, HTTP } from "cloudevents";

createServer(async (req, res) => {
  const event = HTTP.toEvent({ headers: req.headers, body: await text(req) });
  await (await fetch(process.env.LEDGER, { method: "POST" })).text();
  const reply = new CloudEvent({ type: "order.shipped", source: "/warehouse", data: event.data });
  const { headers, body } = req.headers["ce-id"] ? HTTP.binary(reply) : HTTP.structured(reply);
  res.writeHead(200, headers).end(body);
}).listen(Number(process.env.PORT), "127.0.0.1");
