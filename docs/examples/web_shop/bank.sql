CREATE TABLE accounts (customer text PRIMARY KEY, balance bigint NOT NULL);
CREATE TABLE payments (id uuid PRIMARY KEY, customer text NOT NULL REFERENCES accounts, amount bigint NOT NULL CHECK (amount > 0));
INSERT INTO accounts VALUES ('ann', 1000000), ('bob', 1000000), ('cyd', 100);
