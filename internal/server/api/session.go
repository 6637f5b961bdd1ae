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

// A browser cannot show who uses it, as a command can. So a command asks for a link, which works
// once, and the page gets a token for it that lasts for a working day. Both are in memory, so that after a
// restart of a single server one signs in again. A shared journal keeps them for all its servers.
const (
	sessionPrefix = "gps_"
	linkLasts     = 5 * time.Minute // for whoever must first make a way to the server
	sessionLasts  = 12 * time.Hour
	maxSessions   = 20 // of one caller; the next takes the place of the one that ends first
)

// sessions are callers who were signed in by a link, by the hash of what they show.
type sessions struct {
	mu  sync.Mutex
	all map[string]session
}

// sharedSession is a session as other servers find it.
type sharedSession struct {
	Identity   auth.Identity
	TokenHash  string
	Link       bool
	Ends, Last time.Time
}

func sharedSessionName(hash string) string { return "sessions/" + hash }

type session struct {
	caller
	link bool      // it is only good for another, once
	ends time.Time // that it counts
	last time.Time // that whatever comes of it counts
}

// add keeps a session and returns what is to be shown for it.
func (x *sessions) add(s session, now time.Time) string {
	x.mu.Lock()
	defer x.mu.Unlock()
	maps.DeleteFunc(x.all, func(_ string, s session) bool { return !now.Before(s.ends) })
	mine, first := 0, ""
	for hash, other := range x.all { // order: of equals any one goes
		if other.key() != s.key() {
			continue
		}
		if mine++; first == "" || other.ends.Before(x.all[first].ends) {
			first = hash
		}
	}
	if mine >= maxSessions {
		delete(x.all, first)
	}
	token := sessionPrefix + randomHex(32)
	x.all[HashToken(token)] = s
	return token
}

// newSession keeps a session, also for the other servers, and returns its token.
func (s *authenticator) newSession(ctx context.Context, x session) (string, error) {
	now := s.now()
	mirror := s.cfg.Secrets.Mirror
	token := s.sessions.add(x, now)
	if mirror == nil {
		return token, nil
	}
	b, err := json.Marshal(sharedSession{x.Identity, x.token, x.link, x.ends, x.last})
	if err == nil {
		err = mirror.PutFile(ctx, sharedSessionName(HashToken(token)), b, max(time.Second, x.ends.Sub(now)))
	}
	if err != nil {
		return "", work.Errorf(work.CodeUnavailable, "cannot store the session: %s", err)
	}
	return token, nil
}

// findSession looks for a session here, and then among those of the other servers. It uses up a link.
func (s *authenticator) findSession(ctx context.Context, hash string) (x session, counts bool, err error) {
	x, counts = s.sessions.find(hash, s.now())
	mirror := s.cfg.Secrets.Mirror
	if mirror == nil || counts && !x.link {
		return x, counts, nil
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
	return x, s.now().Before(x.ends), nil
}

// find returns a session that counts, and forgets a link.
func (x *sessions) find(hash string, now time.Time) (session, bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	s, known := x.all[hash]
	if s.link {
		delete(x.all, hash)
	}
	return s, known && now.Before(s.ends)
}

// sessionCaller finds the caller by a session token. A sign-in link can only be exchanged for a session.
func (s *authenticator) sessionCaller(token string, r *http.Request) (caller, error) {
	hash := HashToken(token)
	x, counts, err := s.findSession(r.Context(), hash)
	if err != nil {
		return caller{}, err
	}
	c := x.caller
	if !counts || x.link && r.URL.Path != sessionPath && r.URL.Path != signInSessionPath || !s.stillValid(c) {
		return caller{}, unauthenticated("this link or session has expired: run gpupool open for a new one")
	}
	if c.session = hash; x.link {
		c.session = ""
	}
	c.linked, c.last = x.link, x.last
	return c, nil
}

const sessionPath = "/v1/session"

func (s *authenticator) sessionRoutes() {
	register(s.server, op{id: "whoami", method: get, path: "/v1/whoami", summary: "Show the caller's identity and the server's version", tag: "pool"}, s.whoami)
	register(s.server, op{id: "open-session", method: post, path: sessionPath, tag: "tokens", summary: "Create a single-use sign-in link for the web UI, or exchange one for a session token"}, s.openSession)
}

func (s *authenticator) openSession(ctx context.Context, _ *struct{}) (*answer[apitype.Session], error) {
	return answerOf(s.nextSession(ctx, who(ctx)))
}

// nextSession returns a session for a caller who shows a link, and a link for any other.
func (s *authenticator) nextSession(ctx context.Context, c caller) (apitype.Session, error) {
	now := s.now()
	if c.Kind == auth.KindOIDC { // Its tokens last minutes, and the page cannot refresh them.
		c.Expires = time.Time{}
	}
	x := session{caller: c, link: !c.linked, last: c.last}
	if x.last.IsZero() {
		x.last = now.Add(sessionLasts)
	}
	if x.ends = x.last; x.link && now.Add(linkLasts).Before(x.last) {
		x.ends = now.Add(linkLasts)
	}
	x.session, x.linked = "", false
	token, err := s.newSession(ctx, x)
	return apitype.Session{Token: token, Expires: x.ends.UTC(), URL: s.cfg.URL}, err
}

func (s *authenticator) whoami(ctx context.Context, _ *struct{}) (*answer[apitype.Self], error) {
	c := who(ctx)
	out := apitype.Self{Role: string(c.Role), Tenant: c.Tenant, Pays: s.defaultTenant(c), ReadOnly: c.readOnly, ID: c.ID, Name: c.Name, How: string(c.Kind), Version: s.cfg.Version, Hardware: s.cfg.Hardware}
	out.SharedHome = s.cfg.SharedHome
	if !c.Expires.IsZero() {
		out.Expires = &c.Expires
	}
	return answerOf(out, nil)
}
