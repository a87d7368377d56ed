-- To format 2. The application's transactions do not read this table, so its lock stalls none of them.
ALTER TABLE schedules ADD covered_until text COLLATE "C";
