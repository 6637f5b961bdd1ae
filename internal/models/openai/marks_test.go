package openai

import (
	"context"
	"encoding/json"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func llamaGateway(t *testing.T, scopes cachescope.Record, separation cachescope.Separation) *Gateway {
	m := ofKind("llama.cpp")
	m.TracksScopes, m.MarksChats, m.Scopes = true, true, scopes
	g := gatewayOf(t, m)
	g.slots.byInstance = map[string]*engineSlots{"": {launch: cachescope.Launch{Separation: separation}}}
	return g
}

func TestNoBodyUndoesItsMark(t *testing.T) {
	g, ann := llamaGateway(t, cachescope.Record{Several: true, ByTenant: true}, cachescope.Marked), Caller{Tenant: "default", Key: "1"}
	markOf := func(c Caller, route, body string) string {
		var kwargs map[string]any
		unittest.Contains(t, body, json.Unmarshal([]byte(sentField(t, g, c, "m/"+route, body, "chat_template_kwargs")), &kwargs), "")
		mark, _ := kwargs["gpupool_scope"].(string)
		return mark
	}
	want := markOf(ann, "v1/chat/completions", `{}`)
	unittest.Equal(t, "its length", len(want), 9)
	unittest.Equal(t, "another key's", markOf(Caller{Tenant: "default", Key: "2"}, "v1/messages", `{}`), want)
	unittest.Equal(t, "another tenant's is the same", markOf(Caller{Tenant: "bob"}, "v1/responses", `{}`) == want, false)
	for _, padding := range []string{"", strings.Repeat("a ", maxHeldBody)} {
		for _, kwargs := range []string{`null`, `[]`, `"x"`, `{"gpupool_scope":""}`, `{"gpupool_scope":1,"gpupool_\u0073cope":2}`, `{},"chat_template_kwargs":{}`} {
			body := `{"user":"` + padding + `","n_cache_reuse":1,"chat_template_kwargs":` + kwargs + `}`
			unittest.Equal(t, kwargs, markOf(ann, "chat/completions", body), want)
		}
		body := `{"user":"` + padding + `","n_cache_reuse":1,"chat_template_kwargs":{"own":1}}`
		unittest.Contains(t, "its own variable", sentField(t, g, ann, "m/v1/messages", body, "chat_template_kwargs"), `"own":1`)
		unittest.Equal(t, "n_cache_reuse", sentField(t, g, ann, "m/completion", body, "n_cache_reuse"), "0")
	}
}

func TestOnlyAnOperatorBesideATenantIsTagged(t *testing.T) {
	ann, admin := Caller{Tenant: "ann"}, Caller{Tenant: "default", AllModels: true}
	alone := llamaGateway(t, cachescope.Record{First: cachescope.Operators, ByTenant: true}, cachescope.Bare)
	beside := llamaGateway(t, cachescope.Record{First: ann.TenantScope(), ByTenant: true}, cachescope.Bare)
	for body, route := range map[string]string{ // ^ stands for the tag.
		`{"messages":[{"role":"user","content":"^a"},{"role":"user","content":"b"}]}`:                             "v1/chat/completions",
		`{"messages":[{"content":[{"type":"text","text":"^a"}]}],"tools":[{"function":{"description":"^does"}}]}`: "v1/chat/completions",
		`{"messages":[{"content":"a"}],"system":"^be brief"}`:                                                     "v1/messages",
		`{"instructions":"","input":"^a"}`:                                                                        "v1/responses",
		`{"prompt":"^a"}`:                                                                                         "completion",
		`{"prompt":["a","b"]}`:                                                                                    "completion",
		`{"input":"a"}`:                                                                                           "v1/embeddings",
		`{"messages":[[[[[[[[7]]]]]]]]}`:                                                                          "v1/messages",
	} {
		plain := strings.ReplaceAll(body, "^", "")
		got := func(g *Gateway, c Caller) string {
			text, err := sent(t, g, c, "m/"+route, plain)
			unittest.Contains(t, body, err, "")
			return strings.ReplaceAll(text, operatorTag, "^")
		}
		unittest.Equal(t, "an operator beside a tenant", got(beside, admin), body)
		unittest.Equal(t, "an operator alone", got(alone, admin), plain)
		unittest.Equal(t, "the tenant", got(beside, ann), plain)
	}
	for body, want := range map[string]bool{`"a` + operatorTag + `"`: true, `"\u00e9\uFDd0"`: true, `"\ufdd1 fdd0\u`: false} {
		unittest.Equal(t, body, hasTag([]byte(body)), want)
	}
}

func TestNoBodySkipsTheOperatorsTag(t *testing.T) {
	ann := Caller{Tenant: "ann"}
	for isTagged, want := range map[bool]string{false: "4", true: ""} {
		g := llamaGateway(t, cachescope.Record{First: ann.TenantScope(), ByTenant: true, Tagged: isTagged}, cachescope.Bare)
		unittest.Equal(t, "n_cache_reuse", sentField(t, g, ann, "m/v1/chat/completions", `{"n_cache_reuse":4}`, "n_cache_reuse"), want)
	}
}

func TestPromptsOfEveryShapeAreRead(t *testing.T) {
	detokenize := func(_ context.Context, _, _ string, body []byte) ([]byte, error) {
		return []byte(`{"content":"` + strings.Trim(string(body), `{"tokens:}`) + `"}`), nil
	}
	for body, want := range map[string]string{
		`{"prompt":"a"}`:                          "a",
		`{"prompt":[1, 2,"a",3]}`:                 "[1,2]a[3]",
		`{"input":["a",[1],["b",2]]}`:             "a|[1]|b[2]",
		`{"prompt":[{"prompt_\u0073tring":"a"}]}`: "a",
		`{"prompt":[true,[],{}],"content":7}`:     "",
	} {
		parsed, _ := parseObject([]byte(body))
		texts, err := findPrompts(parsed).texts(t.Context(), detokenize)
		unittest.Contains(t, body, err, "")
		unittest.Equal(t, body, strings.Join(texts, "|"), want)
	}
	unread := `"` + strings.Repeat(`\u0004`, 300) + `0\u001d1\t\n"` // SmolLM2 has no tokens for these bytes.
	for prompt, want := range map[string]string{unread: "01\t\n", `[` + unread + `,7]`: "01\t\n[7]"} {
		parsed, _ := parseObject([]byte(`{"prompt":` + prompt + `}`))
		texts, _ := findPrompts(parsed).texts(t.Context(), detokenize)
		unittest.Equal(t, "a prompt with control characters", texts, []string{want})
	}
	for _, prompt := range []string{`[-4294967291]`, `[4294967301]`, `[1,5.0]`, `[1,5e0]`, `[1,true]`, `[[1,null]]`} { // llama.cpp reads some as 5.
		parsed, _ := parseObject([]byte(`{"prompt":` + prompt + `}`))
		_, err := findPrompts(parsed).texts(t.Context(), detokenize)
		unittest.Contains(t, prompt, err, "expected strings and token IDs")
	}
}
