-- Run this daily, on either database. A row must outlive the route's unknown_ttl (30 days) and every client's retries.
DELETE FROM operations WHERE created_at < now() - INTERVAL '35' DAY;
