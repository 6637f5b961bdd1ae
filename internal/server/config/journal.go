package config

import (
	"slices"
	"strings"
)

// Journal configures durable storage.
type Journal struct {
	URL                  string   `yaml:"url" default:"" doc:"Redis or Valkey that several servers share for high availability: redis://HOST:PORT, rediss:// for TLS, redis+sentinel://HOST:PORT,HOST:PORT/PRIMARY or redis+cluster://HOST:PORT. Empty: journal.db in the data directory, for a single server."`
	PasswordFile         string   `yaml:"password_file" default:"" doc:"File with the password of the user in the URL, or of the default user. A Redis that answers over TCP without a password or a client certificate is refused."`
	SentinelPasswordFile string   `yaml:"sentinel_password_file" default:"" doc:"File with the password of the sentinels. Sentinels that anyone can reconfigure are refused."`
	EncryptionKeyFile    string   `yaml:"encryption_key_file" default:"" doc:"File with a key, the same on all servers, that encrypts the secrets, task environments and sessions in Redis. Create it with openssl rand -hex 32. Empty: whoever can read Redis can read them."`
	MinReplicas          int      `yaml:"min_replicas" default:"0" range:"0..16" doc:"Replicas that must acknowledge a record before it counts as committed. A Redis failover loses nothing only if this is the number of replicas. With more than exist, all writes fail."`
	WaitFor              string   `yaml:"wait_for" default:"memory" enum:"memory,disk" doc:"disk: wait for fsync on the primary and the replicas (Redis 7.2 or Valkey), which with replicas can take a second per commit. memory: rely on Redis's appendfsync."`
	AcceptLoss           bool     `yaml:"accept_loss" default:"false" doc:"Accept a Redis that can forget the journal, with all tasks, keys and secrets: one with appendonly no, or with an allkeys-* policy and a maxmemory. Otherwise no journal begins there."`
	Lease                Duration `yaml:"lease" default:"3s" range:"200ms..1m" doc:"Leader lease: another server takes over after the leader is silent for this long. A shorter lease fails over faster, but may depose a slow leader."`
	Advertise            string   `yaml:"advertise" default:"" doc:"URL at which the other servers reach this one, such as http://10.0.0.5:8470. Empty: the listen address."`
}

// Shared reports whether several servers share the journal.
func (j Journal) Shared() bool { return j.URL != "" }

func (j Journal) check() error {
	schemes := []string{"redis://", "rediss://", "redis+sentinel://", "rediss+sentinel://", "redis+cluster://",
		"rediss+cluster://", "unix://"}
	if j.URL != "" && !slices.ContainsFunc(schemes, func(p string) bool { return strings.HasPrefix(j.URL, p) }) {
		// The URL is omitted because it may contain a secret.
		return keyErrorf("journal.url", "expected an address such as redis://127.0.0.1:6379, or nothing for the file in the data directory")
	}
	if j.Advertise != "" && !strings.HasPrefix(j.Advertise, "http://") && !strings.HasPrefix(j.Advertise, "https://") {
		return keyErrorf("journal.advertise", "expected an address such as http://10.0.0.5:8470, got %q", j.Advertise)
	}
	return nil
}
