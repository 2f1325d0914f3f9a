databaseChangeLog:
  - changeSet:
      id: orders
      author: shop
      changes:
        - sql: create table orders (id int primary key)
