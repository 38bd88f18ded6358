import { createHash, randomUUID } from "node:crypto";
import express from "express";

const HEADER = "Idempotency-Operation";

/**
 * Returns middleware that runs the rest of a route at most once for each operation ID, and otherwise repeats its
 * committed response. Install it directly after authentication, and before validation. It parses the JSON body
 * itself, so that malformed JSON is a result too; register the route before any global body parser.
 *
 * The handler must use req.db for all its queries, must neither commit nor roll back, and must respond last. A 4xx
 * response undoes its writes and is still committed as the result. After a 5xx response, nothing is committed.
 *
 * @param {import("pg").Pool} pool
 * @param {(req: express.Request) => string} caller names the authenticated client
 */
export function once(pool, caller) {
  return [express.raw({ type: () => true, limit: "1mb" }), async (req, res, next) => {
    const id = req.get(HEADER) || randomUUID();
    const body = Buffer.isBuffer(req.body) ? req.body : JSON.stringify(req.body) ?? "";
    const digest = createHash("sha256").update(JSON.stringify([caller(req), req.method, req.originalUrl])).update(body).digest("hex");
    const restore = snapshot(res);
    const handle = (db) => capture(res, () => {
      req.db = db;
      next(parseBody(req));
    }).finally(() => delete req.db);

    let db, result;
    try {
      db = await pool.connect();
      db.on("error", console.error); // a broken connection would otherwise crash the process
      result = await runOnce(db, id, digest, handle);
      db.off("error", console.error).release();
    } catch (error) { // even a commit that reports an error may have succeeded
      console.error(error);
      db?.release(true); // closes the connection, which rolls the transaction back
      result = { status: 500 };
    }
    restore();
    res.writeHead(result.status, result.headers).end(result.body);
  }];
}

async function runOnce(db, id, digest, handle) {
  await db.query("BEGIN");
  await db.query("INSERT INTO operations (id, digest) VALUES ($1, $2) ON CONFLICT DO NOTHING", [id, digest]);
  const { rows: [row] } = await db.query("SELECT * FROM operations WHERE id = $1 FOR UPDATE", [id]);
  if (row.digest !== digest) {
    await db.query("ROLLBACK");
    return { status: 422, body: "The operation ID belongs to another request.\n" };
  }
  let result = { status: row.status, headers: JSON.parse(row.headers), body: row.body };
  if (result.status === null) {
    await db.query("SAVEPOINT handler");
    result = await handle(db);
    if (result.status >= 500) {
      await db.query("ROLLBACK");
      return result;
    }
    // Both statements fail if the handler has ended the transaction.
    await db.query(result.status >= 400 ? "ROLLBACK TO SAVEPOINT handler" : "RELEASE SAVEPOINT handler");
    await db.query("UPDATE operations SET status = $1, headers = $2, body = $3 WHERE id = $4",
      [result.status, JSON.stringify(result.headers), result.body, id]);
  }
  await db.query("COMMIT");
  return { ...result, headers: { ...result.headers, [HEADER]: id } };
}

// Replaces a raw JSON body with its value. Returns an error for Express if it is malformed.
function parseBody(req) {
  try {
    if (Buffer.isBuffer(req.body) && req.is(["json", "+json"])) req.body = req.body.length ? JSON.parse(req.body) : undefined;
  } catch (error) {
    return Object.assign(error, { status: 400 });
  }
}

// Returns a function that undoes capture, and any later change to the headers of res.
function snapshot(res) {
  const { writeHead, write, end, statusMessage } = res, headers = res.getHeaders();
  return () => {
    for (const name of res.getHeaderNames()) res.removeHeader(name);
    Object.assign(res, { writeHead, write, end, statusMessage }).set(headers);
  };
}

// Calls start, and resolves with the first response that is then written to res. Nothing is sent to the client.
function capture(res, start) {
  const earlier = res.getHeaders(), chunks = [];
  return new Promise((resolve, reject) => {
    const abort = () => reject(new Error("the connection was closed before the response"));
    if (res.destroyed) return abort();
    res.once("close", abort);
    res.writeHead = (status, ...rest) => res.status(status).set(rest.find((value) => typeof value === "object") ?? {});
    res.write = (...args) => {
      if (typeof args.at(-1) === "function") process.nextTick(args.pop());
      if (args[0]) chunks.push(Buffer.from(...args));
      return true;
    };
    res.end = (...args) => {
      res.write(...args);
      const added = Object.entries(res.getHeaders()).filter(([name, value]) => value !== earlier[name]);
      resolve({ status: res.statusCode, headers: Object.fromEntries(added), body: Buffer.concat(chunks) });
      return res;
    };
    start();
  });
}
