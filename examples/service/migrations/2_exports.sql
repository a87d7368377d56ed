CREATE TABLE exports (
    id       bigint PRIMARY KEY GENERATED ALWAYS AS IDENTITY,
    customer bigint NOT NULL REFERENCES customers ON DELETE CASCADE,
    task     text   NOT NULL  -- joins `dtq.task_records`
);
CREATE INDEX ON exports (customer);
