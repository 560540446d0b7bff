CREATE TABLE orders (number integer PRIMARY KEY, shipped boolean DEFAULT false);
