  -- The database's owner may write events.
  grantee := (SELECT datdba FROM pg_database WHERE datname = current_database());
  EXECUTE format('GRANT USAGE ON SCHEMA outbox TO %s', grantee);
  EXECUTE format('GRANT EXECUTE ON FUNCTION outbox.emit TO %s', grantee);
