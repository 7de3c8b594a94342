  aggregate_type VARCHAR(100) NOT NULL CHECK (aggregate_type <> '' AND aggregate_type NOT REGEXP '[^A-Za-z0-9._-]'),
  aggregate_id VARCHAR(255) NOT NULL CHECK (aggregate_id <> ''),
  event_type VARCHAR(100) NOT NULL CHECK (event_type <> '' AND event_type NOT REGEXP '[^A-Za-z0-9._-]'),
  payload MEDIUMTEXT NOT NULL CHECK (JSON_VALID(payload) AND LENGTH(payload) <= MAX_BYTES),
  headers TEXT CHECK (JSON_VALID(headers) AND JSON_TYPE(headers) = 'OBJECT'),
  created_at TIMESTAMP(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6)
