package loop

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/memory"
)

// replication is a journal.Shared that delivers some records and then returns an error.
type replication struct {
	journal.Shared
	records [][]byte
	err     error
}

func (r replication) Follow(_ context.Context, after uint64, _, record func(uint64, []byte) error) error {
	for i, b := range r.records {
		if err := record(after+uint64(i)+1, b); err != nil {
			return err
		}
	}
	return r.err
}

func TestFollow(t *testing.T) {
	record := must(engine.Encode(1, engine.TenantSet{Tenant: work.Tenant{Name: "a"}}))
	for want, from := range map[string]replication{
		"<nil>":     {records: [][]byte{record}, err: context.Canceled},
		"record 2:": {records: [][]byte{record, []byte("damaged")}},
	} {
		l := must(Open(t.Context(), Config{Journal: memory.New()}))
		if err := l.Follow(t.Context(), from); !strings.HasPrefix(fmt.Sprint(err), want) {
			t.Errorf("Follow returned %v, want %s", err, want)
		}
		if !l.Auth().HasTenant("a") || len(l.Watch(0).Events) != 1 {
			t.Errorf("got tenants %v and events %v", l.Auth().Tenants, l.Watch(0).Events)
		}
		if err := l.Ping(t.Context()); !errors.Is(err, errNotLeader) {
			t.Errorf("an event on a follower gave %v", err)
		}
	}
}
