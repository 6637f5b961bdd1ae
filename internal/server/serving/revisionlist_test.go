package serving

import (
	"cmp"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOnlyARevisionThatWorkedServes(t *testing.T) {
	for _, c := range []struct{ history, state, change, want string }{
		{"untried", "cold", "", "next"},
		{"failed", "cold", "", "-"},
		{"proven", "cold", "", "serving"},
		{"proven untried", "awake", "rolling_out", "serving next"},
		{"proven untried", "cold", "untried", "- next"},
		{"proven untried", "awake", "failed", "serving -"},
		{"proven untried failed", "cold", "failed", "serving - -"},
		{"proven proven", "awake", "rolling_out", "- serving"},
	} {
		m := apitype.Model{State: c.state, Revision: &apitype.ModelRevision{State: c.change}}
		for state := range strings.FieldsSeq(c.history) {
			m.History = append(m.History, apitype.ModelHistoryEntry{State: state})
		}
		MarkUses(&m)
		var uses []string
		for _, r := range m.History {
			uses = append(uses, cmp.Or(r.Use, "-"))
		}
		unittest.Equal(t, c.history+", "+c.state+", "+c.change, strings.Join(uses, " "), c.want)
	}
}
