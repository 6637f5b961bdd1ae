package redis

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"github.com/gpupool/gpupool/internal/journal"
)

// Options configures the connection. Zero values select the defaults.
type Options struct {
	// URL is redis://[USER@]HOST:PORT[/DB], unix:///PATH, redis+sentinel://HOST:PORT,HOST:PORT/PRIMARY or
	// redis+cluster://HOST:PORT,HOST:PORT. Use rediss in place of redis for TLS. The query parameters are name (of
	// the journal; default "gpupool"), db, sentinel_user, and the PEM files ca, cert and key.
	URL string

	PasswordFile         string        // contains the user's password
	SentinelPasswordFile string        // contains the sentinels' password; optional
	MinReplicas          int           // replicas that must confirm each write
	Fsync                bool          // also wait for fsync on the primary and replicas; needs Redis 7.2 or Valkey
	Lease                time.Duration // duration of the leader's lease; default DefaultLease
	Site                 string        // where this server runs tasks; if set, it must match the journal's to become leader
	WatermarkFile        string        // stores the last acknowledged position, to detect a rollback of Redis across restarts; optional
	AwaitLastLeader      bool          // on a new Redis primary, gives the last leader a head start to restore lost writes
	AllowUnreachable     bool          // lets Open succeed while Redis is unreachable
	RefuseOpen           bool          // fails Open, or else the first Campaign, if Redis answers strangers; see Check
	RefuseForgetful      bool          // see RequireDurable
	Log                  *slog.Logger
}

// DefaultLease is how long leadership lasts without a renewal.
const DefaultLease = 3 * time.Second

// IsURL reports whether address is a Redis URL rather than a file path.
func IsURL(address string) bool {
	scheme, _, ok := strings.Cut(address, "://")
	return ok && (scheme == "unix" || strings.HasPrefix(scheme, "redis"))
}

// Open connects to Redis and reads the journal's metadata. Nothing is written before Campaign.
func Open(ctx context.Context, o Options) (*Journal, error) {
	j, err := newJournal(o)
	if err != nil {
		return nil, err
	}
	if _, err = j.loadWatermark(); err == nil {
		err = j.connect(ctx)
	}
	if err != nil {
		_ = j.client.Close()
		return nil, err
	}
	return j, nil
}

func newJournal(o Options) (*Journal, error) {
	o.Lease = cmp.Or(o.Lease, DefaultLease)
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	disableClientLog()
	u, err := parse(o)
	if err != nil {
		return nil, err
	}
	server := make([]byte, 8)
	rand.Read(server) // never fails
	j := &Journal{opts: o, address: u.client, client: newClient(u.client), name: u.redacted, serverID: hex.EncodeToString(server), keys: newKeys(u.journal)}
	j.saved = watermarkFile{path: o.WatermarkFile, log: o.Log}
	return j, nil
}

// slotMapRefreshInterval is how often the Redis Cluster slot map is reloaded. Commands go directly to the primary's
// client, which does not follow MOVED redirects, so only this reload detects a failover.
const slotMapRefreshInterval = 500 * time.Millisecond

// newClient sets no client name, because some managed services block CLIENT.
func newClient(o *redis.UniversalOptions) redis.UniversalClient {
	if !o.IsClusterMode {
		return redis.NewUniversalClient(o)
	}
	cluster := o.Cluster()
	cluster.ClusterStateReloadInterval = slotMapRefreshInterval
	client := redis.NewClusterClient(cluster)
	client.OnNewNode(func(node *redis.Client) { node.AddHook(slotsOnly{}) })
	return client
}

// disableClientLog stops go-redis from logging to stderr. The problems that it would log also reach us as errors.
var disableClientLog = sync.OnceFunc(logging.Disable)

// connect reads the metadata. It retries for up to connectTimeout, because Redis may be starting or failing over.
func (j *Journal) connect(ctx context.Context) error {
	callCtx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	var lastErr error // It says more than the context's, once that has ended.
	m, err := backoff.Retry(callCtx, func() (m metadata, err error) {
		if m, err = j.readMetadata(callCtx); err == nil {
			err = j.requireClosed(callCtx)
		}
		if err == nil {
			err = j.requireFsync(callCtx)
		}
		if lastErr = err; err != nil && (!isTransient(err) || j.opts.AllowUnreachable) {
			err = backoff.Permanent(err)
		}
		return m, err
	}, backoff.WithBackOff(backoff.NewConstantBackOff(maxBackoff)))
	switch {
	case err == nil:
		j.mu.Lock()
		defer j.mu.Unlock()
		j.cache.reset(position{m.lastSeq, m.chain})
	case isTransient(lastErr) && j.opts.AllowUnreachable:
		j.opts.Log.Warn("waiting for the journal", "err", j.translate("open", lastErr))
	default:
		return j.translate("open", lastErr)
	}
	return nil
}

const (
	connectTimeout = 10 * time.Second
	dialTimeout    = time.Second
)

// requireFsync returns an error if Options.Fsync is set and Redis would never confirm an fsync, so that no server could
// become leader. It asks only until Redis has passed once.
func (j *Journal) requireFsync(ctx context.Context) error {
	if !j.opts.Fsync || j.knownToFsync.Load() {
		return nil
	}
	node, err := j.node(ctx)
	if err != nil {
		return err
	}
	refuse := func(cause error, finding string) error {
		return journal.Wrapf(cause, journal.ErrFailed, "journal %s cannot confirm the writes that journal.wait_for: disk waits for (%s): "+
			"it needs Redis 7.2 or Valkey, with appendonly yes and appendfsync always or everysec", j.name, finding)
	}
	for _, setting := range []string{"appendonly", "appendfsync"} {
		if got, _ := node.ConfigGet(ctx, setting).Result(); got[setting] == "no" { // The user may lack the permission.
			return refuse(nil, "it has "+setting+" no")
		}
	}
	switch err := node.Do(ctx, "waitaof", 1, 0, 1).Err(); { // It fails without an append-only file.
	case err == nil:
		j.knownToFsync.Store(true)
		return nil
	case isTransient(err):
		return err
	default:
		return refuse(err, err.Error())
	}
}
