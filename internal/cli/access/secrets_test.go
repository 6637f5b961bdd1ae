package access

import (
	"bytes"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

func TestReadSecret(t *testing.T) {
	for _, x := range []struct {
		file, want, warning string
		raw                 bool
	}{
		{file: "\uFEFFhf_abc\r\n\r\n", want: "hf_abc"},
		{file: "hf_abc \n", want: "hf_abc ", warning: "ends with a space"},
		{file: "hf_abc\n", want: "hf_abc\n", raw: true},
		{file: "p\xe4ss"},
		{file: "p\xe4ss", raw: true},
	} {
		var errs bytes.Buffer
		got, err := (&app{Env: &cmdenv.Env{In: strings.NewReader(x.file), Err: &errs}}).readSecret(x.raw)
		if got != x.want || (err != nil) != (x.want == "") || !strings.Contains(errs.String(), x.warning) {
			t.Errorf("%q: got %q, %v and warning %q, want %q", x.file, got, err, errs.String(), x.want)
		}
	}
}
