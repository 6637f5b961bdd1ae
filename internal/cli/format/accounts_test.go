package format

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestSharedAccount(t *testing.T) {
	long := strings.Repeat("x", 40)
	problem, steps := SharedAccount([]apitype.Tenant{{Name: "4711", SharedAccount: "nobody"}, {Name: "ann", SharedAccount: "nobody"}, {Name: "own"}})
	unittest.Contains(t, "problem", problem, "the tenants 4711, ann all run as nobody")
	unittest.Contains(t, "steps", strings.Join(steps, "\n"), `{"4711": gpupool-4711, ann: gpupool-ann}`)
	unittest.Equal(t, "length of a long name", len(accountName(long+"a")), 32)
	unittest.Equal(t, "long names collide", accountName(long+"a") == accountName(long+"b"), false)
	problem, _ = SharedAccount([]apitype.Tenant{{Name: "own"}})
	unittest.Equal(t, "problem without sharing", problem, "")
}
