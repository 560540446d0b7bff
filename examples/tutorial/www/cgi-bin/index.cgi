#!/bin/sh
# POST adds the body as an entry. Every request lists the entries.
entry=$(head -c "${CONTENT_LENGTH:-0}")
if entries=$(psql --quiet --tuples-only --no-align --set ON_ERROR_STOP=1 --set entry="$entry" 2>&1 <<'SQL'
SET client_min_messages = error;
BEGIN;
DO 'BEGIN PERFORM pg_advisory_xact_lock(1); END';
CREATE TABLE IF NOT EXISTS entries (id serial, text text);
INSERT INTO entries (text) SELECT :'entry' WHERE :'entry' <> '';
COMMIT;
SELECT text FROM entries ORDER BY id;
SQL
); then status="200 OK"; else status="503 Service Unavailable"; fi
printf 'Status: %s\r\nContent-Type: text/plain\r\n\r\nGuest book %s\n%s\n' "$status" "$VERSION" "$entries"
