// Package auth tests TLS, tokens, OIDC logins and secrets against real servers.
package auth

import (
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
