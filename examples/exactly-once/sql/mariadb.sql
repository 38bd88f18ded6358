-- The table of once, for MariaDB. The handler's own tables must use InnoDB too.
CREATE TABLE operations (
    id         varbinary(64) PRIMARY KEY, -- the Idempotency-Operation header: 43 characters, case-sensitive
    digest     char(64) NOT NULL,         -- SHA-256 of the caller and the request, in hexadecimal
    status     integer,                   -- the result, which is set before the commit
    headers    blob,                      -- JSON
    body       longblob,
    created_at datetime NOT NULL DEFAULT CURRENT_TIMESTAMP,
    INDEX (created_at)
) ENGINE = InnoDB;
