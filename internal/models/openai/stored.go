package openai

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/fsutil"
)

// storedResponse records who owns a response of /v1/responses, and which engine stores it. Engines know
// nothing of tenants, so the gateway lets a request refer only to responses indexed under its own scope.
type storedResponse struct {
	ID     string `json:"id"`
	Tenant string `json:"tenant"`
	Key    string `json:"key,omitempty"` // see Caller.ownKey; without one, it is the whole tenant's
	Model  string `json:"model"`
	Worker uint64 `json:"worker"`
	Engine string `json:"engine,omitempty"`

	Selector string   `json:"selector,omitempty"` // that its request named
	Items    []string `json:"items,omitempty"`    // the IDs in its output, by which a remote would find those

	began time.Time // when its request arrived; not stored
}

func (r *storedResponse) belongsTo(c Caller) bool {
	return r.Tenant == c.Tenant && (r.Key == "" || r.Key == c.ownKey())
}

// removedTenant owns the responses of removed tenants. It is not a valid name. The entries stay, because their engines
// still store the responses, and nobody else may claim their IDs.
const removedTenant = "(removed)"

const (
	storedIndexFile = "model-responses.jsonl"
	storedIndexSize = 50_000 // The index is cut back to this many when it has twice as many.
)

// storedIndex holds the newest stored responses. Its entries are also appended to a file, because engines outlive the
// server. An entry that is lost makes its response unreachable, never public. Its methods take the file's directory;
// with "" the index is kept only in memory.
type storedIndex struct {
	mu   sync.Mutex
	byID map[string]*storedResponse // nil until the file has been read
	log  []*storedResponse          // oldest first

	removedAt map[string]time.Time // of tenants, whose requests may still be running

	writes fsutil.Queue // They are queued under mu, which keeps the file in the order of the index.
}

// load reads the index on first use. The caller holds s.mu.
func (s *storedIndex) load(dir string) error {
	if s.byID != nil {
		return nil
	}
	s.byID = map[string]*storedResponse{}
	if dir == "" {
		return nil
	}
	lines, err := os.ReadFile(filepath.Join(dir, storedIndexFile))
	for line := range bytes.Lines(lines) {
		r := &storedResponse{}
		if json.Unmarshal(line, r) == nil { // A crash may have torn a line.
			s.enter(r)
			s.log = append(s.log, r)
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (s *storedIndex) find(dir, id string) (*storedResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.load(dir)
	return s.byID[id], err
}

// add indexes a response. If an engine issues an ID again, the earlier owner loses it. It does not wait for a disk that
// stalls, so onError may be called after it has returned.
func (s *storedIndex) add(dir string, r *storedResponse, onError func(error)) {
	defer s.writes.Settle()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.load(dir); err != nil {
		onError(err)
	}
	if r.began.Before(s.removedAt[r.Tenant]) {
		r.Tenant = removedTenant
	}
	s.log = append(s.log, r)
	// Normally one line is appended. A full index drops its older half, and the map and the file are rebuilt.
	added, mode := s.log[len(s.log)-1:], os.O_APPEND
	if len(s.log) >= 2*storedIndexSize {
		s.log = slices.Clone(s.log[len(s.log)-storedIndexSize:])
		added, mode = s.log, os.O_TRUNC
		clear(s.byID)
	}
	lines := s.index(added)
	path := filepath.Join(dir, storedIndexFile)
	write := func() {
		file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|mode, 0o600)
		if err == nil {
			_, err = file.Write(lines)
			err = errors.Join(err, file.Close())
		}
		if err != nil {
			onError(err)
		}
	}
	if dir != "" && !s.writes.Put(len(lines), write) {
		onError(fmt.Errorf("%d MiB of entries wait for %s already", fsutil.MaxQueued>>20, path))
	}
}

// Flush waits until the index of stored responses is written.
func (g *Gateway) Flush() { _ = g.stored.writes.Flush(context.Background()) } // It cannot fail.

// index enters responses into the map, and returns their lines for the file. The caller holds s.mu.
func (s *storedIndex) index(responses []*storedResponse) (lines []byte) {
	for _, r := range responses {
		s.enter(r)
		line, _ := json.Marshal(r) // It holds nothing that could fail.
		// The newline comes first, so that an entry is never joined to a line that a crash has torn.
		lines = append(append(lines, '\n'), line...)
	}
	return lines
}

func (s *storedIndex) enter(r *storedResponse) {
	s.byID[r.ID] = r
	for _, id := range r.Items {
		s.byID[id] = r
	}
}

// disown gives a tenant's responses to removedTenant, and also those of requests that arrived before removedAt.
func (s *storedIndex) disown(dir, tenant string, removedAt time.Time) (err error) {
	var written chan error
	defer func() { // This waits without the lock, which answers need.
		if written != nil {
			err = <-written
		}
	}()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.load(dir); err != nil {
		return err
	}
	if s.removedAt == nil {
		s.removedAt = map[string]time.Time{}
	}
	if !removedAt.IsZero() {
		s.removedAt[tenant] = removedAt
	}
	changed := false
	for i, r := range s.log {
		if r.Tenant == tenant {
			orphan := *r // Requests read r without the lock.
			orphan.Tenant = removedTenant
			s.log[i], changed = &orphan, true
		}
	}
	if !changed {
		return nil
	}
	lines := s.index(s.log)
	if dir == "" {
		return nil
	}
	file := filepath.Join(dir, storedIndexFile)
	written = make(chan error, 1)
	s.writes.Put(0, func() {
		if fsutil.WriteFile(file, lines, 0o600) != nil { // The disk may be full. A lost entry makes no response public.
			written <- os.Remove(file)
		}
		close(written)
	})
	return nil
}

// DisownResponses makes the stored responses of a tenant unreachable, so that a later tenant of that name does not get
// them. removedAt is the time of its removal, or zero before the name is used for a new tenant.
func (g *Gateway) DisownResponses(tenant string, removedAt time.Time) error {
	if err := g.stored.disown(g.Dir, tenant, removedAt); err != nil {
		return fmt.Errorf("the stored responses of tenant %s cannot be removed: %w", tenant, err)
	}
	return nil
}

// responsesRoute returns the segments of an escaped path that follow /v1/responses or /responses. It reads
// the path as the most lenient engine would, so that no spelling escapes the ownership check.
func responsesRoute(escaped string) (rest []string, ok bool) {
	decoded, _ := url.PathUnescape(escaped) // net/http has checked the escapes.
	if !strings.Contains(strings.ToLower(decoded), "responses") {
		return nil, false
	}
	segments := strings.Split(path.Clean(decoded), "/")
	for i := 1; i < len(segments); i++ {
		if strings.EqualFold(segments[i], "responses") && (i == 1 || strings.EqualFold(segments[i-1], "v1")) {
			return segments[i+1:], true
		}
	}
	return nil, false
}

func isResponsesPath(escaped string) bool {
	_, ok := responsesRoute(escaped)
	return ok
}

// responseID returns the ID of the stored response that a path names, or "". input_tokens and compact are endpoints,
// not IDs.
func responseID(escaped string) string {
	rest, _ := responsesRoute(escaped)
	if len(rest) == 0 || len(rest) == 1 && (rest[0] == "input_tokens" || rest[0] == "compact") {
		return ""
	}
	return rest[0]
}

// storedReference returns the stored response that the request refers to, or the zero value. Another
// scope's response is reported like one that does not exist.
func (x *exchange) storedReference() (found storedResponse, err error) {
	if !isResponsesPath(x.path) {
		return found, nil
	}
	var ids []string
	// A request other than a POST must name a response, since a GET without an ID might list those of all tenants. The
	// empty ID is never found, so such a request is rejected below.
	if id := responseID(x.path); id != "" || x.r.Method != http.MethodPost {
		ids = append(ids, id)
	}
	for _, name := range x.req.json.order {
		switch {
		case strings.EqualFold(name, "previous_response_id"): // Engines written in Go ignore case.
			if raw := string(x.req.json.fields[name]); raw != "null" && raw != `""` {
				ids = append(ids, x.req.json.text(name))
			}
		case strings.EqualFold(name, "request_id"): // vLLM makes this the ID of the new response.
			if r := x.findStored(x.req.json.text(name)); r != nil && !r.belongsTo(x.caller) {
				return found, &Error{
					Status:  http.StatusBadRequest,
					Param:   name,
					Message: "this request_id is taken: choose another, or leave it out",
				}
			}
		}
	}
	for _, id := range ids {
		r := x.findStored(id)
		if r == nil || !r.belongsTo(x.caller) {
			if x.caller.ownKey() != "" {
				return found, responseNotFound(id, "this key")
			}
			return found, responseNotFound(id, "tenant "+x.caller.Tenant)
		}
		found = *r
	}
	return found, nil
}

// nameFor returns the model of a request that names only a stored response. A key that is limited to a selector reaches the
// response through that.
func (x *exchange) nameFor(stored storedResponse) string {
	if stored.Selector != "" && x.gateway.visibleModel(stored.Model, x.caller) == nil {
		return stored.Selector
	}
	return stored.Model
}

func responseNotFound(id, owner string) *Error {
	return &Error{
		Status:  http.StatusNotFound,
		Code:    "response_not_found",
		Message: fmt.Sprintf("%s has no stored response %q: %s", owner, truncate(id), storeAdvice),
	}
}

func (x *exchange) findStored(id string) *storedResponse {
	r, err := x.gateway.stored.find(x.gateway.Dir, id)
	if err != nil {
		x.gateway.Log.Error("cannot read the index of stored responses, so earlier ones are unreachable", "err", err)
	}
	return r
}

// indexResponse indexes a response by the ID in its JSON body, which may be incomplete.
func (x *exchange) indexResponse(document []byte) {
	if !x.indexed && isResponsesPath(x.path) {
		o, _ := parseObject(document) // The ID may be there before the document is complete.
		x.indexResponseID(o.text("id"))
	}
}

// indexResponseID records the caller's scope as the owner of a new response. It must be called before the client can
// learn the ID.
func (x *exchange) indexResponseID(id string) {
	if id != "" && !x.indexed {
		x.indexed = true
		x.addStored(id, nil)
	}
}

// indexItems records the owner of the items in a remote's finished response; see checkItems.
func (x *exchange) indexItems(document []byte) {
	const maxItems = 1000
	if !isResponsesPath(x.path) || !x.model.IsRemote() {
		return
	}
	o, _ := parseObject(document) // Anything else has no items.
	var items []string
	for item := range skimElements(o.fields["output"]) {
		if id := memberText(item, "id"); id != "" && len(id) <= maxStoredID && len(items) < maxItems {
			items = append(items, id)
		}
	}
	if id := o.text("id"); id != "" && items != nil {
		x.addStored(id, items)
	}
}

const maxStoredID = 256

func (x *exchange) addStored(id string, items []string) {
	if !isResponsesPath(x.path) ||
		responseID(x.path) != "" || // The request is about an existing response.
		len(id) > maxStoredID ||
		string(x.req.json.fields["store"]) == "false" { // The client asked not to store it.
		return
	}
	name := cmp.Or(x.modelInPath, x.model.Name)
	if slices.Contains(x.model.Aliases, x.req.model) {
		name = x.req.model
	}
	x.gateway.stored.add(x.gateway.Dir, &storedResponse{
		ID:     id,
		Tenant: x.caller.Tenant,
		Key:    x.caller.ownKey(),
		Model:  name,
		Worker: x.worker,
		Engine: x.replica,
		began:  x.usage.Began,

		Selector: x.usage.Selector,
		Items:    items,
	}, x.gateway.warnOfUnsavedResponse)
}

func (g *Gateway) warnOfUnsavedResponse(err error) {
	g.Log.Warn("cannot save the index of stored responses, so this one is unreachable after a restart", "err", err)
}
