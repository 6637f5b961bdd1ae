package openai

import (
	"bytes"
	"encoding/json"
	"slices"
	"testing"
)

// FuzzSkim compares skimming with parsing.
func FuzzSkim(f *testing.F) {
	for _, seed := range []string{
		`[]`, `[ ]`, `{}`, `"a"`, `7`, `[1, "a,]\"" ,[[],{}],"\\",{"a":"}"}]`, `{"b":{"a":1}, "a" : ["\\\""] ,"ab":2}`, `{"a":1,"a":":"}`, `["`, `{"a"`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		data = bytes.TrimSpace(data)
		items, field := slices.Collect(skimElements(data)), skimField(data, `"a"`) // Invalid JSON must not panic either.
		if !json.Valid(data) {
			return
		}
		var want []json.RawMessage
		_ = json.Unmarshal(data, &want) // Any other value has no elements.
		if !slices.EqualFunc(items, want, func(a []byte, b json.RawMessage) bool { return bytes.Equal(a, b) }) {
			t.Errorf("got the elements %q, want %q", items, want)
		}
		if o, _ := parseObject(data); !bytes.Equal(field, o.fields["a"]) && !bytes.Contains(data, []byte(`\u0061`)) {
			t.Errorf("got the field %s, want %s", field, o.fields["a"])
		}
	})
}
