-- The tables of the sample services, for either database. Your service doesn't need them.
CREATE TABLE accounts (name varchar(64) PRIMARY KEY, balance integer NOT NULL);
CREATE TABLE payments (account varchar(64) NOT NULL, reference varchar(64), amount integer NOT NULL, UNIQUE (account, reference));
INSERT INTO accounts VALUES ('acme', 1000000);
