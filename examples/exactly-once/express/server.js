// A sample payments service that uses once. It connects to DATABASE_URL and listens on PORT.
import express from "express";
import pg from "pg";
import { once } from "./once.js";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, connectionTimeoutMillis: 30_000 }).on("error", console.error);
const account = (req) => req.get("X-Account") ?? ""; // authenticated by the gateway

function validate(req, res, next) {
  const amount = req.body?.amount;
  if (!Number.isInteger(amount) || amount <= 0 || amount >= 2 ** 31) return res.status(400).json({ error: "invalid" });
  next();
}

async function pay(req, res) {
  const { amount, reference } = req.body;
  try {
    await req.db.query("INSERT INTO payments VALUES ($1, $2, $3)", [account(req), reference, amount]);
  } catch (error) {
    if (error.code === "23505") return res.status(400).json({ error: "exists" }); // unique violation
    throw error;
  }
  const { rows: [row] } = await req.db.query("UPDATE accounts SET balance = balance - $1 WHERE name = $2 RETURNING balance", [amount, account(req)]);
  if (!row || row.balance < 0) return res.status(402).json({ error: "declined" });
  res.status(201).json(row);
}

const app = express();
app.post("/v2/payments", once(pool, account), validate, pay);
app.listen(process.env.PORT ?? 3000, "127.0.0.1");
