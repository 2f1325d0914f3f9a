development:
  adapter: postgresql
  database: <%= ENV["PGDATABASE"] %>
test:
  adapter: postgresql
  database: <%= ENV["TEST_DATABASE"] %>
