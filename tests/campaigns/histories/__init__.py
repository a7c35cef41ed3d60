"""Give real etcd clusters a seeded history, migrate them, and compare them with an etcd that was only restarted."""
