package openai

import (
	"encoding/json"
	"io"
	"reflect"
	"strings"
	"testing"
)

func TestAffinityKey(t *testing.T) {
	const system = `{"role":"system","content":"Be brief."}`
	long := strings.Repeat("word ", 100)
	conversations := [][]string{
		{
			`{"messages":[` + system + `,{"role":"user","content":[{"type":"text","text":"Hi","cache_control":{"type":"ephemeral"}}]}]}`,
			`{"messages":[` + system + `,{"content":"Hi","role":"user"},{"role":"assistant","content":"Yes?"},{"role":"user","content":"More"}]}`,
		},
		{`{"messages":[` + system + `,{"role":"user","content":"Ho"}]}`},
		{`{"input":"Hey"}`, `{"input":[{"role":"user","content":"Hey"},{"role":"assistant","content":"Yes?"}]}`},
		{`{"prompt":"` + long + `"}`, `{"prompt":"` + long + `more"}`},
		{`{"prompt_cache_key":"k","input":"a"}`, `{"prompt_cache_key":"k","input":"b"}`},
	}
	seen := map[uint64]int{0: -1}
	for i, turns := range conversations {
		for turn, body := range turns {
			q := request{raw: []byte(body)}
			if err := q.parse(); err != nil {
				t.Fatal(err)
			}
			key := q.affinityKey("ann")
			if owner, known := seen[key]; known != (turn > 0) || known && owner != i {
				t.Errorf("turn %d of conversation %d has key %d; keys so far: %v", turn, i, key, seen)
			}
			seen[key] = i
		}
	}
}

// An object is accepted if and only if encoding/json accepts it, and keeps its meaning when it is encoded.
func FuzzObject(f *testing.F) {
	for _, seed := range []string{`{}`, ` {"b":1.0, "a":[{"x":"\u00e9<"}],"b":null} `, `{"a":1,}`, `{"a"}`, `[]`, `{"\ud800":1}`, `{"a":1}x`, ``} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var want, got map[string]json.RawMessage
		valid := json.Unmarshal(data, &want) == nil && want != nil
		o, err := parseObject(data)
		if valid != (err == nil) {
			t.Fatalf("valid is %t, and the error is %v", valid, err)
		}
		if valid && (json.Unmarshal(o.encode(), &got) != nil || !reflect.DeepEqual(got, want)) {
			t.Fatalf("got %s", o.encode())
		}
	})
}

func TestPayloadCanBeSentTwice(t *testing.T) {
	long := strings.Repeat("x", 20<<10)
	for _, body := range []string{`{}`, `{"a":1}`, `{"a":"` + long + `"}`, `{"` + long + `":1,"b":"` + long + `","c":2}`} {
		o, _ := parseObject([]byte(body))
		p := o.payload()
		for range 2 {
			if got, _ := io.ReadAll(p.open()); string(got) != body || p.size != int64(len(body)) {
				t.Errorf("%.20s: got %d other bytes, announced as %d", body, len(got), p.size)
			}
		}
	}
}

func TestPromptTokens(t *testing.T) {
	for unit, want := range map[string]int{"a to": 10_000, "模型": 15_000, `\u6a21`: 15_000, "iVBORw0K+/": 1024} {
		q := request{raw: []byte(`"` + strings.Repeat(unit, 10_000) + `"`)}
		if got := q.promptTokens(); got != want {
			t.Errorf("%q: got %d tokens, want %d", unit, got, want)
		}
	}
}

func TestRequestsThatCannotResume(t *testing.T) {
	for body, want := range map[string]bool{
		`{"text": "beam_width", "input_embeds": null, "sampling_params": {"n": 2}}`: false,
		`{"input_embeds": [[0.5]]}`:                             true,
		`{"text": "a", "sampling_params": [{"beam_width": 4}]}`: true,
	} {
		q := request{raw: []byte(body)}
		if err := q.parse(); err != nil || q.cannotResume() != want {
			t.Errorf("%s: got %t, %v", body, !want, err)
		}
	}
}
