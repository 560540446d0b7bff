"""PostgreSQL behind a site, on three stock machines that `kybern cluster up` has set up, under faults."""
