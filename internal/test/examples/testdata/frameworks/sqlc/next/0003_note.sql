-- +goose Up
ALTER TABLE orders ADD note text;
