package apitype

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
)

// Expected holds the values that a client saw of the fields that it changes, by their JSON keys.
// An absent field, null and a zero value all mean that the field was not set.
type Expected map[string]any

// Check returns a *Problem unless each expected value is that of the same field of present, which is a struct.
// The caller must hold whatever keeps present from changing until its own change is made.
func (e *Expected) Check(present any) error {
	if e == nil || len(*e) == 0 {
		return nil
	}
	known := jsonKeys(reflect.Indirect(reflect.ValueOf(present)).Type())
	have, err := asJSONObject(present)
	if err != nil {
		return err
	}
	want, err := asJSONObject(e)
	if err != nil {
		return err
	}
	p := &Problem{Title: http.StatusText(http.StatusConflict), Status: http.StatusConflict, Code: "conflict", Current: map[string]any{}}
	var changes []string
	for _, key := range slices.Sorted(maps.Keys(want)) {
		if !slices.Contains(known, key) {
			p.Code, p.Field, p.Current = "invalid", "expected", nil
			p.Detail = fmt.Sprintf("expected names the unknown field %.64q: use one of %s", key, strings.Join(known, ", "))
			return p
		}
		if isUnset(have[key]) && isUnset(want[key]) || reflect.DeepEqual(have[key], want[key]) {
			continue
		}
		if p.Field == "" {
			p.Field = key
		}
		p.Current[key] = have[key]
		changes = append(changes, key+" is now "+describeValue(have[key]))
	}
	if len(changes) == 0 {
		return nil
	}
	p.Detail = "nothing was changed, because somebody else has made a change meanwhile: " + strings.Join(changes, "; ")
	return p
}

func jsonKeys(t reflect.Type) []string {
	var keys []string
	for _, f := range reflect.VisibleFields(t) {
		if key, _, _ := strings.Cut(f.Tag.Get("json"), ","); key != "" && key != "-" {
			keys = append(keys, key)
		}
	}
	return keys
}

// asJSONObject gives both sides of a comparison the same Go types.
func asJSONObject(v any) (map[string]any, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	var out map[string]any
	err = json.Unmarshal(b, &out)
	return out, err
}

func isUnset(v any) bool {
	switch v := v.(type) {
	case []any:
		return len(v) == 0
	case map[string]any:
		return len(v) == 0
	}
	return v == nil || reflect.ValueOf(v).IsZero()
}

func describeValue(v any) string {
	if isUnset(v) {
		return "not set"
	}
	b, _ := json.Marshal(v) // It was decoded from JSON.
	return string(b)
}
