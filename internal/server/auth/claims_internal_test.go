package auth

import "testing"

func TestUnverifiedEmailNamesNoTenant(t *testing.T) {
	for verified, granted := range map[any]bool{true: true, nil: true, false: false, "false": false} {
		err := claims{"email": "ann@example.org", "email_verified": verified}.grant(&Identity{}, OIDCOptions{TenantClaim: "email"})
		if (err == nil) != granted {
			t.Errorf("email_verified is %v: got %v", verified, err)
		}
	}
}
