package harness

import (
	"cmp"
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/server/cluster"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// Replica is one of several servers that share a journal in Redis.
type Replica struct {
	*Server
	URL  string
	HTTP *http.Client // nil is the default client
}

// NewReplica prepares a replica with 16 fake GPUs. Its port is fixed, because replicas may share a data directory,
// which names only one of them.
func NewReplica(t testing.TB, data, journal string, flags ...string) *Replica {
	addr := hosttest.FreeAddress(t)
	s := &Server{T: t, Data: data, GPUs: "2x8xH100-80GB", Addr: addr, Flags: append([]string{"--journal", journal}, flags...)}
	return &Replica{Server: s, URL: "http://" + addr}
}

// Role returns "leader" or "follower", or "" if the replica does not answer.
func (r *Replica) Role(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, r.URL+"/v1/whoami", http.NoBody)
	Must(r.T, err)
	response, err := cmp.Or(r.HTTP, http.DefaultClient).Do(request)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	return response.Header.Get(cluster.HeaderRole)
}

// Leader returns the replica that leads if all the others follow it, and otherwise nil.
func Leader(ctx context.Context, replicas []*Replica) (leader *Replica) {
	for _, r := range replicas {
		if role := r.Role(ctx); role == "leader" && leader == nil {
			leader = r
		} else if role != "follower" {
			return nil
		}
	}
	return leader
}

// WaitLeader waits until there is a Leader.
func WaitLeader(ctx context.Context, t testing.TB, replicas []*Replica) (leader *Replica) {
	t.Helper()
	Until(ctx, t, "the replicas agree on a leader", func() bool {
		leader = Leader(ctx, replicas)
		return leader != nil
	})
	return leader
}
