services:
  db:
    image: localhost/mariadb:${TAG}
    restart: always
    environment:
      MARIADB_ROOT_PASSWORD: root-secret
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: secret
    expose: [3306, 33060]
    volumes:
      - db_data:/var/lib/mysql
  web:
    image: localhost/wordpress:${TAG}
    restart: always
    depends_on: [db]
    ports: ["8000:80"]
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: blog
      WORDPRESS_DB_USER: blog
      WORDPRESS_DB_PASSWORD: secret
      WORDPRESS_CONFIG_EXTRA: |
        define('WP_HTTP_BLOCK_EXTERNAL', true);
        define('DISABLE_WP_CRON', true);
    volumes:
      - ./uploads:/var/www/html/wp-content/uploads
volumes:
  db_data:
