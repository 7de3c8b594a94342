-- Only for docker-compose.yml: gives the application's user access to its database.
GRANT ALL ON shop.* TO app@'%';
