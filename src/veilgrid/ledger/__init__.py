"""Byzantine fault-tolerant replication among 3f + 1 replicas, up to f of them faulty [ledger]."""
