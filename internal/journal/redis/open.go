package redis

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"github.com/gpupool/gpupool/internal/journal"
)

// Options say where the store is. Zero values mean the defaults.
type Options struct {
	// URL is redis://[USER@]HOST:PORT[/DB], rediss:// with TLS, unix:///PATH of a socket,
	// redis+sentinel://HOST:PORT,HOST:PORT/PRIMARY, or redis+cluster://HOST:PORT,HOST:PORT;
	// rediss+ for TLS. After ? it may have name (of the journal; default "gpupool"), db, ca,
	// cert and key (files in PEM), sentinel_user.
	URL string

	PasswordFile         string        // holds the password of the user
	SentinelPasswordFile string        // holds the one for the sentinels; empty: none
	MinReplicas          int           // replicas that must have a record before it counts as stored
	Fsync                bool          // and on disk, here and there: needs Redis 7.2 or Valkey
	Lease                time.Duration // how long a leader that says nothing leads; default 3 s
	Site                 string        // where this server's tasks run; only servers of one site may lead. Empty: anywhere
	Seen                 string        // file that keeps what is known to be acknowledged, so that older data is noticed after a restart; empty: none
	Patient              bool          // Open succeeds while the store is unreachable; Lead, Follow and Load wait or fail then
	Log                  *slog.Logger
}

// DefaultLease is how long a leader that says nothing leads.
const DefaultLease = 3 * time.Second

// Is reports whether a text is an address that Open takes, and not a path.
func Is(address string) bool {
	scheme, _, ok := strings.Cut(address, "://")
	return ok && (scheme == "unix" || strings.HasPrefix(scheme, "redis"))
}

// Open connects to the store and looks at what is there; nothing is written before Lead.
func Open(ctx context.Context, o Options) (*Journal, error) {
	o.Lease, o.Log = cmp.Or(o.Lease, DefaultLease), cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	quiet()
	u, err := parse(o)
	if err != nil {
		return nil, err
	}
	server := make([]byte, 8)
	rand.Read(server) // never fails
	j := &Journal{o: o, client: newClient(u.client), name: u.shown, server: hex.EncodeToString(server), keys: keysOf(u.journal)}
	if err = j.recall(); err == nil {
		err = j.hello(ctx)
	}
	if err != nil {
		j.client.Close() //nolint:errcheck // the first fault is the one to tell
		return nil, err
	}
	return j, nil
}

// slotMapAge is how old a Cluster's slot map may get. Commands go to the primary's own client, which does
// not follow MOVED, so this is how a failover is noticed.
const slotMapAge = 500 * time.Millisecond

// newClient sets no client name, because some managed services block CLIENT.
func newClient(o *redis.UniversalOptions) redis.UniversalClient {
	if !o.IsClusterMode {
		return redis.NewUniversalClient(o)
	}
	cluster := o.Cluster()
	cluster.ClusterStateReloadInterval = slotMapAge
	return redis.NewClusterClient(cluster)
}

// quiet keeps the client library from writing to the standard error by itself: what it
// says there comes back as errors too.
var quiet = sync.OnceFunc(logging.Disable)

// hello asks for what is there, for a while: a store that starts or fails over is no fault.
func (j *Journal) hello(ctx context.Context) error {
	bound, cancel := context.WithTimeout(ctx, helloWait)
	defer cancel()
	for {
		m, err := j.meta(bound)
		if err == nil {
			j.mu.Lock()
			j.seen.reset(place{m.last, m.chain})
			j.mu.Unlock()
			return j.able(bound)
		}
		if passes(err) && j.o.Patient {
			j.o.Log.Warn("waiting for the journal", "err", j.translate("open", err))
			return nil
		}
		if !passes(err) {
			return j.translate("open", err)
		}
		select {
		case <-bound.Done():
			return j.translate("open", err)
		case <-time.After(maxPause):
		}
	}
}

const helloWait = 10 * time.Second

// able refuses settings that the store cannot fulfil.
func (j *Journal) able(ctx context.Context) error {
	if !j.o.Fsync {
		return nil
	}
	node, err := j.node(ctx)
	if err == nil {
		err = node.WaitAOF(ctx, 0, 0, time.Millisecond).Err()
	}
	if err != nil && !passes(err) {
		return &journal.Error{Code: journal.ErrFailed, Err: err, Msg: fmt.Sprintf("journal %s cannot wait for the disk, which journal.fsync asks for (%s): "+
			"it takes Redis 7.2 or Valkey with appendonly yes. Or leave it out, and set appendfsync always in Redis", j.name, err)}
	}
	return nil
}
