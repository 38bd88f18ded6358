"use client";
import { useActionState, useEffect, useState } from "react";
import { order } from "./actions";

export default function Page() {
  const [query, setQuery] = useState();
  useEffect(() => setQuery(new URLSearchParams(location.search)), []);
  const [result, action, isPending] = useActionState(order.bind(null, query?.get("product")), null);
  return query && (
    <form action={action}>
      <textarea name="note" />
      <input type="submit" disabled={isPending && query.has("disable")} />
      {result && !isPending && <output>{result.id}</output>}
    </form>
  );
}
