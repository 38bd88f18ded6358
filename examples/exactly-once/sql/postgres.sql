-- The table of once, for PostgreSQL.
CREATE TABLE operations (
    id         text PRIMARY KEY, -- the Idempotency-Operation header: 43 characters, case-sensitive
    digest     text NOT NULL,    -- SHA-256 of the caller and the request, in hexadecimal
    status     integer,          -- the result, which is set before the commit
    headers    text,             -- JSON
    body       bytea,
    created_at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX ON operations (created_at);
