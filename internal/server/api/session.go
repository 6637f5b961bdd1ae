package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
)

// A browser cannot authenticate by Unix socket. The CLI therefore requests a single-use link, which the web UI
// exchanges for a session token. A single server keeps both in memory and loses them on restart. A shared journal
// stores them for all its servers.
const (
	sessionPrefix = "gps_"
	linkTTL       = 5 * time.Minute // long enough to set up an SSH tunnel
	sessionTTL    = 12 * time.Hour
	maxSessions   = 20 // per caller; a new session evicts the one that expires first
)

// sessions holds sign-in links and browser sessions by token hash.
type sessions struct {
	mu  sync.Mutex
	all map[string]session
}

// sharedSession is a session as it is stored in a shared journal.
type sharedSession struct {
	Identity   auth.Identity
	TokenHash  string
	Link       bool
	Ends, Last time.Time
}

func sharedSessionName(hash string) string { return "sessions/" + hash }

type session struct {
	caller
	link      bool // it can only be exchanged for a session, once
	expires   time.Time
	maxExpiry time.Time // latest expiry of any session derived from this one
}

// add stores a session and returns its token.
func (x *sessions) add(s session, now time.Time) string {
	x.mu.Lock()
	defer x.mu.Unlock()
	maps.DeleteFunc(x.all, func(_ string, s session) bool { return !now.Before(s.expires) })
	count, soonest := 0, ""
	for hash, other := range x.all {
		if other.key() != s.key() {
			continue
		}
		count++
		if soonest == "" || other.expires.Before(x.all[soonest].expires) {
			soonest = hash
		}
	}
	if count >= maxSessions {
		delete(x.all, soonest)
	}
	token := sessionPrefix + randomHex(32)
	x.all[HashToken(token)] = s
	return token
}

// newSession stores a session, also in the shared journal if there is one, and returns its token.
func (s *authenticator) newSession(ctx context.Context, x session) (string, error) {
	now := s.now()
	mirror := s.cfg.Secrets.Mirror
	token := s.sessions.add(x, now)
	if mirror == nil {
		return token, nil
	}
	b, err := json.Marshal(sharedSession{x.Identity, x.token, x.link, x.expires, x.maxExpiry})
	if err == nil {
		err = mirror.PutFile(ctx, sharedSessionName(HashToken(token)), b, max(time.Second, x.expires.Sub(now)))
	}
	if err != nil {
		return "", work.Errorf(work.CodeUnavailable, "cannot store the session: %s", err)
	}
	return token, nil
}

// findSession finds a session in memory or in the shared journal. It consumes a single-use link.
func (s *authenticator) findSession(ctx context.Context, hash string) (x session, valid bool, err error) {
	x, valid = s.sessions.find(hash, s.now())
	mirror := s.cfg.Secrets.Mirror
	if mirror == nil || valid && !x.link {
		return x, valid, nil
	}
	var shared sharedSession
	b, err := mirror.File(ctx, sharedSessionName(hash))
	if errors.Is(err, fs.ErrNotExist) {
		return x, false, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &shared)
	}
	if err == nil && shared.Link {
		err = mirror.RemoveFile(ctx, sharedSessionName(hash), false)
	}
	if err != nil {
		return x, false, fmt.Errorf("cannot look up the session: %w", err)
	}
	x = session{caller{Identity: shared.Identity}, shared.Link, shared.Ends, shared.Last}
	if shared.TokenHash != "" {
		if x.caller, err = s.tokenCaller(x.ID, shared.TokenHash); err != nil {
			return x, false, nil //nolint:nilerr // The session has ended with its token.
		}
	}
	if !x.link {
		s.sessions.mu.Lock()
		s.sessions.all[hash] = x
		s.sessions.mu.Unlock()
	}
	return x, s.now().Before(x.expires), nil
}

// find returns a session and whether it is valid. It consumes a single-use link.
func (x *sessions) find(hash string, now time.Time) (session, bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	s, known := x.all[hash]
	if s.link {
		delete(x.all, hash)
	}
	return s, known && now.Before(s.expires)
}

// sessionCaller finds the caller by a session token. A sign-in link can only be exchanged for a session.
func (s *authenticator) sessionCaller(token string, r *http.Request) (caller, error) {
	hash := HashToken(token)
	x, valid, err := s.findSession(r.Context(), hash)
	if err != nil {
		return caller{}, err
	}
	c := x.caller
	if !valid || x.link && r.URL.Path != sessionPath && r.URL.Path != signInSessionPath || !s.stillValid(c) {
		return caller{}, unauthenticated("this link or session has expired: run gpupool open for a new one")
	}
	c.session = hash
	if x.link {
		c.session = ""
	}
	c.viaLink, c.maxExpiry = x.link, x.maxExpiry
	return c, nil
}

const sessionPath = "/v1/session"

func (s *authenticator) sessionRoutes() {
	register(s.server, op{
		id: "whoami", method: get, path: "/v1/whoami", tag: "pool",
		summary: "Show the caller's identity and the server's version",
	}, s.whoami)
	register(s.server, op{
		id: "open-session", method: post, path: sessionPath, tag: "tokens",
		summary: "Create a single-use sign-in link for the web UI, or exchange one for a session token",
	}, s.openSession)
}

func (s *authenticator) openSession(ctx context.Context, _ *struct{}) (*response[apitype.Session], error) {
	return respond(s.nextSession(ctx, callerFrom(ctx)))
}

// nextSession exchanges a sign-in link for a session. Any other caller gets a new link.
func (s *authenticator) nextSession(ctx context.Context, c caller) (apitype.Session, error) {
	now := s.now()
	if c.Kind == auth.KindOIDC { // OIDC tokens last minutes, and the web UI cannot refresh them.
		c.Expires = time.Time{}
	}
	x := session{caller: c, link: !c.viaLink, maxExpiry: c.maxExpiry}
	if x.maxExpiry.IsZero() {
		x.maxExpiry = now.Add(sessionTTL)
	}
	x.expires = x.maxExpiry
	if x.link && now.Add(linkTTL).Before(x.maxExpiry) {
		x.expires = now.Add(linkTTL)
	}
	x.session, x.viaLink = "", false
	token, err := s.newSession(ctx, x)
	return apitype.Session{Token: token, Expires: x.expires.UTC(), URL: s.cfg.URL}, err
}

func (s *authenticator) whoami(ctx context.Context, _ *struct{}) (*response[apitype.Self], error) {
	c := callerFrom(ctx)
	out := apitype.Self{
		Role:     string(c.Role),
		Tenant:   c.Tenant,
		Pays:     s.defaultTenant(c),
		ReadOnly: c.readOnly,
		ID:       c.ID,
		Name:     c.Name,
		How:      string(c.Kind),
		Version:  s.cfg.Version,
		Hardware: s.cfg.Hardware,
	}
	out.SharedHome = s.cfg.SharedHome
	if !c.Expires.IsZero() {
		out.Expires = &c.Expires
	}
	return respond(out, nil)
}
