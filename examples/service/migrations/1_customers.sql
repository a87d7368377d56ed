CREATE TABLE customers (
    id          bigint PRIMARY KEY,
    email       text   NOT NULL,
    webhook_url text   NOT NULL,
    signing_key text   NOT NULL,
    credits     bigint NOT NULL DEFAULT 0
);

CREATE TABLE events (customer bigint NOT NULL REFERENCES customers ON DELETE CASCADE, body text NOT NULL);
