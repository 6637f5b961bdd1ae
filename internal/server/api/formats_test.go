package api_test

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestCompoundAndFractionalLifetimes(t *testing.T) {
	w := start(t, options{})
	for _, lifetime := range []string{"1h30m", "2h24m0s", "1.5h", "0.5h", "87600h0m0s"} {
		if _, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "viewer", ExpiresIn: lifetime}); err != nil {
			t.Errorf("%s: %v", lifetime, err)
		}
	}
}
