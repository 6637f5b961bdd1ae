package cmdenv

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
)

// ParseShownRef is ParseRef that also accepts the names that ps and the web UI show: the command of a task without a
// name, a name that a table has shortened, and either with an array index (train[3]).
func ParseShownRef(s string) (TaskRef, error) {
	r, err := ParseRef(s)
	open := strings.LastIndexByte(s, '[')
	if err != nil && open > 0 && strings.HasSuffix(s, "]") && strings.ContainsFunc(s[:open], unicode.IsLetter) {
		if index, indexErr := strconv.ParseUint(s[open+1:len(s)-1], 10, 31); indexErr == nil {
			r, err = TaskRef{name: s[:open], index: int(index), indexed: true}, nil
		}
	}
	r.shown = true
	return r, err
}

// findShown returns the caller's task that is shown under a name, or 0. An unfinished task goes before ended ones, and
// the first task of an array stands for it.
func findShown(ctx context.Context, api *client.Client, tenant, name string) (uint64, error) {
	prefix, shortened := strings.CutSuffix(name, "…")
	isShown := func(t apitype.Task) bool {
		shown := t.Name
		if shown == "" {
			shown = format.Command(t)
		}
		return shown == name || shortened && strings.HasPrefix(shown, prefix)
	}
	for _, states := range [][]string{{"active"}, nil} {
		var found uint64
		for t, err := range api.Tasks(ctx, client.TaskQuery{Tenant: tenant, States: states, Newest: true, Brief: true}) {
			id := t.ID
			if t.Array != 0 {
				id = t.Array
			}
			switch {
			case err != nil:
				return 0, err
			case !isShown(t):
			case found != 0 && found != id:
				return 0, fmt.Errorf("several tasks are shown as %s: give an ID, such as %d or %d", name, found, id)
			default:
				found = id
			}
		}
		if found != 0 {
			return found, nil
		}
	}
	return 0, nil
}
