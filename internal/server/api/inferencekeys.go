package api

import (
	"cmp"
	"context"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// An admin can import the key that clients already have, and change its limits, so that no client has to change.

// A key is stored as a fast hash, so it must be too long to guess.
const minKeyLength, maxKeyLength = 16, 1024

// importKey stores a token with a given secret, which neither the answer nor an error repeats. The caller holds tenantMu.
func (s *tokenAPI) importKey(ctx context.Context, t work.Token, key string) (_ apitype.NewToken, err error) {
	t.ID, t.Hash = tokenID(key), HashToken(key)
	inUse := s.Loop.Auth().Tokens.Has(t.ID)
	switch {
	case callerFrom(ctx).Role != asAdmin:
		err = work.Forbiddenf("only an admin may import a key: leave out --key-file to get a new one")
	case t.Role != work.RoleInference:
		err = work.Invalidf("only an inference key can be imported, and this one has role %s: give --role inference", t.Role)
	case len(key) < minKeyLength:
		err = work.Invalidf("the key is too short: expected at least %d characters, got %d; leave out --key-file to get a new one", minKeyLength, len(key))
	case len(key) > maxKeyLength || strings.ContainsFunc(key, func(r rune) bool { return r <= ' ' || r > '~' }):
		err = work.Invalidf("expected one key of at most %d ASCII characters, without spaces or line breaks: import each key by itself", maxKeyLength)
	case inUse || containsHash(s.Admin.Hashes(s.now()), t.Hash):
		err = work.Conflictf("the key is already in use, as token %s: change that with gpupool tokens set, or revoke it first", t.ID)
	case t.ID != work.LegacyTokenID(t.Hash) || strings.HasPrefix(key, sessionPrefix):
		err = work.Invalidf("the key has the prefix of gpupool's own tokens, which cannot be imported: leave out --key-file to get a new one")
	default:
		_, err = s.Loop.Apply(ctx, engine.SetToken{Token: t})
	}
	return apitype.NewToken{TokenInfo: s.tokenInfo(t)}, err
}

func (s *tokenAPI) updateToken(ctx context.Context, in *struct {
	TokenPath
	RetryHeader
	Body apitype.TokenUpdate
}) (*response[apitype.TokenInfo], error) {
	return once(ctx, s.server, in.RetryHeader, in, func(ctx context.Context) (*response[apitype.TokenInfo], error) {
		return s.changeToken(ctx, in.ID, in.Body)
	})
}

func (s *tokenAPI) changeToken(ctx context.Context, id string, update apitype.TokenUpdate) (*response[apitype.TokenInfo], error) {
	s.tenantMu.Lock()
	defer s.tenantMu.Unlock()
	t, known := s.Loop.Auth().Tokens.Get(id)
	if !known {
		return nil, work.NotFoundf("token %q not found: gpupool tokens lists their IDs", id)
	}
	if err := update.Expected.Check(cmp.Or(s.tokenInfo(t).Limits, &apitype.TokenLimits{})); err != nil {
		return nil, err
	}
	if update.ExpiresIn != "" {
		var err error
		if t.Expires, err = parseExpiry("expires_in", update.ExpiresIn, 0, s.now()); err != nil {
			return nil, err
		}
		if t.Expires != 0 { // The value from before a rotation must not outlive the token.
			t.PreviousExpires = min(t.PreviousExpires, t.Expires)
		}
	}
	wasCounted := t.Allowance != work.Allowance{}
	t.TokensPerDay = *cmp.Or(update.TokensPerDay, &t.TokensPerDay)
	t.TokensPerMonth = *cmp.Or(update.TokensPerMonth, &t.TokensPerMonth)
	if !wasCounted && t.Allowance != (work.Allowance{}) {
		t.Spent = s.Models.LoggedSpending(ctx, t.ID)
	}
	t.Models = *cmp.Or(update.Models, &t.Models)
	t.RequestsPerMinute = *cmp.Or(update.RequestsPerMinute, &t.RequestsPerMinute)
	t.TokensPerMinute = *cmp.Or(update.TokensPerMinute, &t.TokensPerMinute)
	_, err := s.Loop.Apply(ctx, engine.SetToken{Token: t})
	return respond(s.tokenInfo(t), err)
}
