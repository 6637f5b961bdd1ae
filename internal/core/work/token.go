package work

import (
	"cmp"
	"slices"
)

// Role is a level of API permissions. Each role includes the lower ones, except that a viewer cannot call models.
type Role string

// The roles.
const (
	RoleInference Role = "inference" // calls models for its tenant, and nothing else
	RoleViewer    Role = "viewer"    // read-only access, to one tenant or to all
	RoleTenant    Role = "tenant"    // also submits and manages its tenant's tasks
	RoleOperator  Role = "operator"  // acts for every tenant, and on pools
	RoleAdmin     Role = "admin"     // also manages tenants and tokens
)

// Roles lists the roles, least privileged first.
func Roles() []Role { return []Role{RoleInference, RoleViewer, RoleTenant, RoleOperator, RoleAdmin} }

// AtLeast reports whether r is a valid role and at least as privileged as the given one.
func (r Role) AtLeast(minimum Role) bool {
	i := slices.Index(Roles(), r)
	return i >= 0 && i >= slices.Index(Roles(), minimum)
}

// Token is an API credential. Only the hash of its secret is stored.
type Token struct {
	ID              string `json:"id"`             // embedded in the secret, so that authentication takes one map access
	Name            string `json:"name,omitempty"` // display name; need not be unique
	Role            Role   `json:"role"`
	Tenant          string `json:"tenant,omitempty"` // empty means all tenants
	ReadOnly        bool   `json:"read_only,omitempty"`
	Hash            string `json:"hash"`               // SHA-256, hexadecimal
	PreviousHash    string `json:"old,omitempty"`      // hash of the secret before the last rotation
	PreviousExpires Time   `json:"old_ends,omitempty"` // when the old secret expires
	Created         Time   `json:"created"`            // 0 for a legacy token
	Rotated         Time   `json:"rotated,omitempty"`
	Expires         Time   `json:"expires,omitempty"` // 0 = never

	// Creator identifies the user who created this inference key for themselves. It is empty if an admin issued it.
	Creator string `json:"creator,omitempty"`

	// The limits of an inference key. Zero values mean none.
	Models            []string `json:"models,omitempty"` // names or aliases
	RequestsPerMinute int      `json:"requests_per_minute,omitempty"`
	TokensPerMinute   int      `json:"tokens_per_minute,omitempty"`
	Allowance

	Spent Spending `json:"spent,omitzero"` // counted only while it has an allowance
}

// HasLimits reports whether any limit of an inference key is set.
func (t Token) HasLimits() bool {
	return len(t.Models) > 0 || t.RequestsPerMinute != 0 || t.TokensPerMinute != 0 || t.Allowance != Allowance{}
}

// LegacyTokenID derives an ID for a legacy token, whose secret contains none.
func LegacyTokenID(hash string) string { return hash[:min(len(hash), 10)] }

// Validate checks everything except that the tenant exists.
func (t Token) Validate() error {
	switch {
	case t.ID == "" || t.Hash == "":
		return Invalidf("a token needs an id and the hash of its secret")
	case !slices.Contains(Roles(), t.Role):
		return Invalidf("role %q is not known: use inference, viewer, tenant, operator or admin", t.Role)
	case (t.Role == RoleTenant || t.Role == RoleInference) && t.Tenant == "":
		return Invalidf("a token of role %s needs a tenant: name one", t.Role)
	case t.Role != RoleInference && t.HasLimits():
		return Invalidf("only a token of role inference can be limited to models or rates, and this one has role %s", t.Role)
	case t.Role == RoleInference && t.ReadOnly:
		return Invalidf("a read-only token could call no model: leave read-only out, or give role viewer")
	case t.RequestsPerMinute < 0 || t.TokensPerMinute < 0 || slices.Contains(t.Models, ""):
		return Invalidf("expected limits of 0 or more and names of models, got %d requests, %d tokens and %q",
			t.RequestsPerMinute, t.TokensPerMinute, t.Models)
	case t.TokensPerDay < 0 || t.TokensPerMonth < 0:
		return Invalidf("expected allowances of 0 or more tokens, got %d a day and %d a month", t.TokensPerDay, t.TokensPerMonth)
	case t.Role.AtLeast(RoleOperator) && t.Tenant != "":
		return Invalidf("a token of role %s acts for every tenant: leave tenant %s out, or give role tenant or viewer",
			t.Role, t.Tenant)
	case t.Expires < 0 || t.PreviousExpires < 0 || (t.PreviousHash == "") != (t.PreviousExpires == 0):
		return Invalidf("the times of token %s contradict each other", t.ID)
	}
	return nil
}

// Expired reports whether the token has expired.
func (t Token) Expired(now Time) bool { return t.Expires != 0 && now >= t.Expires }

// Hashes returns the hashes of the secrets that are valid now.
func (t Token) Hashes(now Time) []string {
	switch {
	case t.Expired(now):
		return nil
	case t.PreviousHash != "" && now < t.PreviousExpires:
		return []string{t.Hash, t.PreviousHash}
	}
	return []string{t.Hash}
}

// CompareAge orders tokens as they are listed, the oldest first.
func (t Token) CompareAge(other Token) int {
	return cmp.Or(cmp.Compare(t.Created, other.Created), cmp.Compare(t.ID, other.ID))
}
