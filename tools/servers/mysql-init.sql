-- Users and database of a MySQL or MariaDB test server, for tools/servers.sh and docker-compose.yml.
-- Each password is the user's name without _user, followed by -pw.

-- Keep these statements out of the binlog, so that a new server has no GTID.
SET SESSION sql_log_bin = 0;

CREATE USER admin@'%' IDENTIFIED BY 'admin-pw';
GRANT ALL ON *.* TO admin@'%' WITH GRANT OPTION;

-- The application's user. A test that creates its own database grants it to this user.
CREATE DATABASE outbox;
CREATE USER app@'%' IDENTIFIED BY 'app-pw';
GRANT ALL ON outbox.* TO app@'%';

-- The minimum privileges that a connector needs.
CREATE USER tailpost@'%' IDENTIFIED BY 'tailpost-pw';
GRANT REPLICATION SLAVE, REPLICATION CLIENT, SELECT ON *.* TO tailpost@'%';

-- One user for each other authentication method: TLS only, client certificate. mysql.sh adds version-specific users.
CREATE USER tls_user@'%' IDENTIFIED BY 'tls-pw' REQUIRE SSL;
GRANT REPLICATION SLAVE, REPLICATION CLIENT, SELECT ON *.* TO tls_user@'%';
CREATE USER cert_user@'%' IDENTIFIED BY 'cert-pw' REQUIRE X509;
GRANT REPLICATION SLAVE, REPLICATION CLIENT, SELECT ON *.* TO cert_user@'%';

-- This user may read the tables, but not the binlog.
CREATE USER reader_user@'%' IDENTIFIED BY 'reader-pw';
GRANT SELECT ON *.* TO reader_user@'%';
