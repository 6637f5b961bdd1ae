package recovery

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/test/harness"
)

// quietWrites makes writes that start no process, so that only the journal can show their loss. It keeps those that
// were acknowledged.
type quietWrites struct {
	rounds  int
	held    []apitype.Task
	revoked []apitype.NewToken
	deleted []string // secrets

	// These are created one round before their removal, so that a rollback can fall in between.
	key    *apitype.NewToken
	secret string
}

const heldPrefix = "held-"

func clientOf(m *harness.Replica, token string) *client.Client {
	c, err := client.New(m.URL, token, client.WithRetry(0), client.WithHTTPClient(cmp.Or(m.HTTP, http.DefaultClient)))
	harness.Must(m.T, err)
	return c
}

// write tries each kind of write once. A call that fails promises nothing.
func (q *quietWrites) write(ctx context.Context, c *client.Client) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	q.rounds++
	name := fmt.Sprint(heldPrefix, q.rounds)
	if q.key != nil && c.RevokeToken(ctx, q.key.ID) == nil {
		q.revoked = append(q.revoked, *q.key)
	}
	if q.secret != "" && c.DeleteSecret(ctx, "default", q.secret) == nil {
		q.deleted = append(q.deleted, q.secret)
	}
	if task, err := c.Submit(ctx, apitype.TaskSpec{Name: name, GPUs: "1/7", Command: []string{"true"}, Hold: true}, ""); err == nil {
		q.held = append(q.held, task)
	}
	q.key, q.secret = nil, ""
	if key, err := c.MakeToken(ctx, apitype.TokenSpec{Name: name, Role: "inference", Tenant: "default"}); err == nil {
		q.key = &key
	}
	if c.PutSecret(ctx, "default", name, "value") == nil {
		q.secret = name
	}
}

// check requires the leader to have every acknowledged write.
func (q *quietWrites) check(ctx context.Context, t *testing.T, servers []*harness.Replica) {
	t.Helper()
	var tokens []apitype.TokenInfo
	var secrets []string
	names := map[uint64]string{}
	harness.Until(ctx, t, "the leader lists its state", func() bool {
		m := harness.WaitLeader(ctx, t, servers)
		c := clientOf(m, m.Token())
		for task, err := range c.Tasks(ctx, client.TaskQuery{}) {
			if err != nil {
				return false
			}
			names[task.ID] = task.Name
		}
		var err error
		if tokens, err = c.Tokens(ctx); err == nil {
			secrets, err = c.Secrets(ctx, "default")
		}
		return err == nil
	})
	if !q.hasEachKind() {
		t.Fatalf("too few writes were acknowledged: %s", q)
	}
	for _, task := range q.held {
		if names[task.ID] != task.Name {
			t.Errorf("%s was acknowledged as task %d, which is now %q", task.Name, task.ID, names[task.ID])
		}
	}
	for _, key := range q.revoked {
		if slices.ContainsFunc(tokens, func(x apitype.TokenInfo) bool { return x.ID == key.ID }) {
			t.Errorf("the revoked key %s is back", key.ID)
		}
	}
	for _, name := range q.deleted {
		if slices.Contains(secrets, name) {
			t.Errorf("the deleted secret %s is back", name)
		}
	}
	for _, m := range servers {
		q.checkLastKey(ctx, t, m)
	}
}

// checkLastKey uses only the key that was revoked last, because a server rate-limits failed attempts.
func (q *quietWrites) checkLastKey(ctx context.Context, t *testing.T, m *harness.Replica) {
	t.Helper()
	key := q.revoked[len(q.revoked)-1]
	if _, err := clientOf(m, key.Token).Models(ctx); err == nil {
		t.Errorf("%s accepts the revoked key %s", m.URL, key.ID)
	}
}

func (q *quietWrites) hasEachKind() bool { return min(len(q.held), len(q.revoked), len(q.deleted)) > 0 }

func (q *quietWrites) String() string {
	return fmt.Sprintf("%d held tasks, %d revoked keys, %d deleted secrets", len(q.held), len(q.revoked), len(q.deleted))
}
