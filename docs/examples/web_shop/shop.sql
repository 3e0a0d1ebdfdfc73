CREATE TABLE stock (item text PRIMARY KEY, quantity bigint NOT NULL);
CREATE TABLE orders (id uuid PRIMARY KEY, item text NOT NULL REFERENCES stock, quantity bigint NOT NULL CHECK (quantity > 0));
INSERT INTO stock VALUES ('lamp', 100000), ('desk', 1000);
