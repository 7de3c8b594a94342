-- Default privileges may have granted the function to further roles.
DO $$
DECLARE other regrole;
BEGIN
  FOR other IN SELECT grantee FROM pg_proc, aclexplode(proacl) WHERE oid = 'outbox.emit'::regproc AND grantee <> proowner LOOP
    EXECUTE format('REVOKE ALL ON FUNCTION outbox.emit FROM %s', other);
  END LOOP;
END $$
