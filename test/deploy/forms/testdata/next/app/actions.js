"use server";
import { appendFileSync } from "node:fs";

export async function order(product, previous, form) {
  appendFileSync("rows", `${form.get("note")} ${product}\n`);
  return { id: Math.random() };
}
