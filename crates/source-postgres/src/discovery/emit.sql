  CREATE FUNCTION outbox.emit(aggregate_type text, aggregate_id text, event_type text, payload json,
                              headers json DEFAULT NULL, id uuid DEFAULT gen_random_uuid())
  RETURNS uuid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  DECLARE
    event text := json_build_object(
      'id', id, 'aggregate_type', aggregate_type, 'aggregate_id', aggregate_id,
      'event_type', event_type, 'headers', headers, 'payload', payload);
  BEGIN
    IF num_nulls(id, aggregate_type, nullif(aggregate_id, ''), event_type, payload) > 0
      OR json_typeof(payload) = 'null' THEN
      RAISE invalid_parameter_value USING MESSAGE =
        'outbox.emit: only headers may be null or empty';
    ELSIF aggregate_type !~ '^[A-Za-z0-9._-]{1,100}$'
      OR event_type !~ '^[A-Za-z0-9._-]{1,100}$' THEN
      RAISE invalid_parameter_value USING MESSAGE =
        'outbox.emit: a type must have 1 to 100 characters from A-Z a-z 0-9 . _ -';
    ELSIF json_typeof(headers) <> 'object' THEN
      RAISE invalid_parameter_value USING MESSAGE = 'outbox.emit: headers must be a JSON object';
    ELSIF octet_length(event) > MAX_BYTES THEN
      RAISE program_limit_exceeded USING MESSAGE =
        'outbox.emit: the event has more than MAX_BYTES bytes';
    END IF;
    PERFORM pg_logical_emit_message(true, 'outbox', event);
    RETURN id;
  END $$;
  REVOKE ALL ON FUNCTION outbox.emit FROM PUBLIC;
  -- Default privileges may have granted the function to further roles.
  FOR grantee IN SELECT acl.grantee FROM pg_proc, aclexplode(proacl) acl
    WHERE oid = 'outbox.emit'::regproc AND acl.grantee <> proowner
  LOOP EXECUTE format('REVOKE ALL ON FUNCTION outbox.emit FROM %s', grantee); END LOOP;
