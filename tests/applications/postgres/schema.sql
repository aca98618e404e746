CREATE TABLE entries (name text PRIMARY KEY);
