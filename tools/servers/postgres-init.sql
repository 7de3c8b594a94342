-- Roles and database of a PostgreSQL test server, for tools/servers.sh and docker-compose.yml.
-- Each password is the role's name without _user, followed by -pw. pg_hba.conf decides how each role authenticates.
CREATE ROLE app LOGIN PASSWORD 'app-pw';
CREATE ROLE repl LOGIN REPLICATION PASSWORD 'repl-pw';
CREATE DATABASE outbox OWNER app;

-- Creating a publication needs CREATE on the database and ownership of the tables. repl inherits the ownership from app.
GRANT app TO repl;
GRANT CREATE ON DATABASE outbox TO repl;

-- One role for each other authentication method: TLS only, client certificate, MD5, clear text.
CREATE ROLE tls_user LOGIN REPLICATION PASSWORD 'tls-pw';
CREATE ROLE cert_user LOGIN REPLICATION;
CREATE ROLE pw_user LOGIN REPLICATION PASSWORD 'pw-pw';
SET password_encryption = 'md5';
SET client_min_messages = error; -- PostgreSQL 18 warns that MD5 is deprecated
CREATE ROLE md5_user LOGIN REPLICATION PASSWORD 'md5-pw';
