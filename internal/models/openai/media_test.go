package openai

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const picture = "\x89PNG\r\n\x1a\n pixels"

var encodedPicture = base64.StdEncoding.EncodeToString([]byte(picture))

// mediaServers returns a gateway, the URL of a server that its media_hosts list, and that of one which nothing may call.
func mediaServers(t *testing.T, kind string, rules engine.MediaRules) (g *Gateway, listed, internal string) {
	forbidden := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the internal server was called") }))
	t.Cleanup(forbidden.Close)
	mux := http.NewServeMux()
	mux.HandleFunc("/picture", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, picture) })
	mux.Handle("/moved", http.RedirectHandler("/picture", http.StatusFound))
	mux.Handle("/inside", http.RedirectHandler(forbidden.URL, http.StatusFound))
	mux.Handle("/loop", http.RedirectHandler("/loop", http.StatusFound))
	mux.HandleFunc("/endless", func(w http.ResponseWriter, _ *http.Request) {
		for err, block := error(nil), make([]byte, 1<<20); err == nil; {
			_, err = w.Write(block)
		}
	})
	mux.HandleFunc("/cut", func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Content-Length", "9") })
	allowed := httptest.NewServer(mux)
	t.Cleanup(allowed.Close)
	m := ofKind(kind)
	m.Media = rules
	g = gatewayOf(t, m)
	g.MediaHosts = []string{allowed.Listener.Addr().String()}
	return g, allowed.URL, forbidden.URL
}

// mediaPlaces lists a route and a body for each way to name media. URL stands for the quoted reference.
var mediaPlaces = [][2]string{
	{"v1/chat/completions", `{"messages":[{"role":"user","content":[{"type":"image_url","image_url":{"url":URL}}]}]}`},
	{"v1/chat/completions", ` { "messages" : [ { "content" : [ { "image_url" : URL } , {"video_url":{"url":URL}} ] } ] } `},
	{"v1/chat/completions", `{"messages":[{"c\u006fntent":[{"audio_\u0075rl":{"url":"data:,","url":URL}}]}]}`},
	{"v1/chat/completions", `{"messages":[{"content":[{"input_video":{"url":URL}}]}],"user":"` + strings.Repeat("a ", maxHeldBody) + `"}`},
	{"tokenize", `{"messages":[{"content":[{"image_url":URL}]}]}`},
	{"v1/responses", `{"input":[{"content":[{"type":"input_image","image_url":URL}]},{"output":[{"image_url":URL}]}]}`},
	{"v1/embeddings", `{"input":[{"image":URL},{"video":URL}],"messages":[[{"content":[{"image_url":URL}]}]]}`},
	{"v2/embed", `{"images":[URL],"inputs":[{"content":[{"image_url":{"url":URL}}]}]}`},
	{"v1/rerank", `{"query":{"image":[URL]},"documents":[[{"image_url":{"url":URL}}],{"content":[{"video_url":URL}]}]}`},
	{"score", `{"data_1":{"content":[{"image_url":URL}]},"items":[{"content":[{"image_url":URL}]}]}`},
	{"generate", `{"image_data":[[URL],[{"url":URL}]],"audio_data":URL,"video_data":[URL]}`},
}

func TestMediaAreFetchedOrRefused(t *testing.T) {
	for _, kind := range []string{"llama.cpp", "command"} { // These get no salt, so nothing else changes in their bodies.
		g, listed, internal := mediaServers(t, kind, engine.MediaRules{})
		for _, place := range mediaPlaces {
			with := func(reference string) (string, error) {
				return sent(t, g, Caller{}, "m/"+place[0], strings.ReplaceAll(place[1], "URL", `"`+reference+`"`))
			}
			want, _ := with("data:image/png;base64," + encodedPicture)
			for _, reference := range []string{listed + "/picture", strings.ReplaceAll(strings.ToUpper(listed), "/", `\/`) + "/moved"} {
				got, err := with(reference)
				if err != nil || got != want || !json.Valid([]byte(got)) {
					t.Errorf("%.200s with %s: got %.300s, %v", place[1], reference, got, err)
				}
			}
			for reference, why := range map[string]string{
				internal: "media_hosts", listed + "/inside": "media_hosts", strings.Replace(internal, "127.0.0.1", "localhost", 1): "media_hosts",
				"file:///srv/a.png": "files cannot be named", "/srv/a.png": "files cannot be named", " " + internal: "expected an http",
			} {
				_, err := with(reference)
				unittest.Contains(t, place[0]+" with "+reference, err, why)
			}
		}
	}
}

func TestFormsOfMedia(t *testing.T) {
	g, listed, internal := mediaServers(t, "llama.cpp", engine.MediaRules{})
	expand := strings.NewReplacer("URL", `"`+listed+`/picture"`, "INTERNAL", `"`+internal+`"`, "BASE64", encodedPicture).Replace
	for part, want := range map[string]string{ // "" is unchanged.
		`{"type":"image","source":{"type":"url","url":URL}}`:          `{"type":"image","source":{"type":"base64","media_type":"image/png","data":"BASE64"}}`,
		`{"type":"tool_result","content":[{"source":{"url":URL}}]}`:   `{"type":"tool_result","content":[{"source":{"type":"base64","media_type":"image/png","data":"BASE64"}}]}`,
		`{"input_audio":{"data":URL}}`:                                `{"input_audio":{"data":"BASE64"}}`,
		`{"image_url":"/srv/secret"}`:                                 `{"image_url":"data:image/unknown;base64,/srv/secret"}`,
		`{"image_url":"DATA:,"}`:                                      `{"image_url":"data:,"}`,
		`{"image_url":"BASE64"}`:                                      "",
		`{"input_audio":{"data":"//uQ"}}`:                             "",
		`{"type":"tool_use","input":{"image_url":INTERNAL,"uuid":1}}`: "",
		`{"type":"document","source":{"type":"url","url":INTERNAL}}`:  "",
		`{"type":"text","text":"{\"image_url\": \"file:///a.png\"}"}`: "",
		`{"type":"search_result","source":INTERNAL,"content":["ok"]}`: "",
	} {
		if want == "" {
			want = part
		}
		const rest = `]}],"tools":[{"image_url":INTERNAL}],"documents":[{"image":"a.png"}]}`
		got, err := sent(t, g, Caller{}, "m/v1/messages", expand(`{"messages":[{"content":[`+part+rest))
		unittest.Contains(t, part, err, "")
		unittest.Equal(t, part, got, expand(`{"messages":[{"content":[`+want+rest))
	}
}

func TestSourceIsMetadataOutsideAnthropicsAPI(t *testing.T) {
	g, _, internal := mediaServers(t, "command", engine.MediaRules{})
	item := `{"text":"a","source":{"title":"Handbook","url":"` + internal + `"}}`
	for route, body := range map[string]string{
		"v1/rerank":           `{"query":"a","documents":[` + item + `]}`,
		"v1/embeddings":       `{"input":[` + item + `]}`,
		"v1/chat/completions": `{"messages":[{"content":[` + item + `]}]}`,
	} {
		got, err := sent(t, g, Caller{}, "m/"+route, body)
		unittest.Contains(t, route, err, "")
		unittest.Equal(t, route, got, body)
		_, err = sent(t, g, Caller{}, "m/"+route, strings.Replace(body, `"text":"a"`, `"type":"image"`, 1))
		unittest.Contains(t, route+" with a picture", err, "media_hosts")
	}
}

// Chat front ends and agent frameworks keep their own records in messages.
func TestFieldsThatNoEngineReadsAreNoMedia(t *testing.T) {
	g := gatewayOf(t, ofKind("llama.cpp"))
	for _, message := range []string{
		`{"role":"user","content":"hi","image":"avatar.png"}`,
		`{"role":"user","content":"hi","source":{"url":"notes/a.txt"}}`,
		`{"role":"user","content":[{"type":"text","text":"hi","source":{"url":"s3://bucket/key"}}]}`,
	} {
		body := `{"messages":[` + message + `]}`
		got, err := sent(t, g, Caller{}, "m/v1/chat/completions", body)
		unittest.Contains(t, message, err, "")
		unittest.Equal(t, message, got, body)
	}
}

func TestMediaAreBounded(t *testing.T) {
	g, listed, _ := mediaServers(t, "sglang", engine.MediaRules{})
	for images, want := range map[string]string{
		`"` + listed + `/endless"`:          "at most 256 MiB",
		`"` + listed + `/loop"`:             "stopped after 10 redirects",
		`"` + listed + `/missing?key=hush"`: "404 Not Found",
		`"` + listed + `/cut"`:              "unexpected EOF",
		`"http://"`:                         "expected a valid URL",
		"[" + strings.Repeat(`"`+listed+`",`, maxMediaEdits+1) + "null]": "at most 2000 URLs",
		strings.Repeat("[", 100) + strings.Repeat("]", 100):              "16 levels",
	} {
		_, err := sent(t, g, Caller{}, "m/generate", `{"image_data":`+images+`}`)
		unittest.Contains(t, truncate(images), err, want)
		unittest.Equal(t, "the error quotes the URL's query", strings.Contains(asError(err).Message, "hush"), false)
	}
	timeout := &url.Error{Err: context.DeadlineExceeded}
	unittest.Contains(t, "a slow host", new(exchange).fetchError(&url.URL{Host: "slow"}, timeout), "within 1m0s")
}

func TestCommandsRulesForMediaStay(t *testing.T) {
	kind, _ := engine.Find("vllm")
	rules := kind.Options(strings.Fields("vllm serve m --allowed-local-media-path /srv --allowed-media-domains a.example b.example"), nil).Media
	g, listed, _ := mediaServers(t, "vllm", rules)
	for reference, want := range map[string]string{"file:///srv/a.png": "", listed + "/picture": "--allowed-media-domains"} {
		_, err := sent(t, g, Caller{}, "m/v1/chat/completions", `{"messages":[{"content":[{"image_url":"`+reference+`"}]}]}`)
		unittest.Contains(t, reference, err, want)
	}
}

// FuzzFindMedia fetches nothing. It checks that the edits are in order, and that each replaces a whole value.
func FuzzFindMedia(f *testing.F) {
	for _, place := range mediaPlaces {
		if len(place[1]) < 1000 {
			f.Add(strings.ReplaceAll(place[1], "URL", `"http://a.example/"`))
		}
	}
	f.Add(`{"system":[{"uuid":[1],"source":{"content":[{"image":"abcd"}],"url":["DATA:","http://a.example"]}}]}`)
	g := gatewayOf(f, ofKind("vllm"))
	f.Fuzz(func(t *testing.T, body string) {
		x := &exchange{gateway: g, model: g.baseOf("m"), path: "/v1/rerank", req: request{raw: []byte(body)}}
		if x.req.parse() != nil {
			return
		}
		edits, _ := x.findMedia()
		var edited []byte
		var copied int64
		for _, e := range edits {
			if e.url != nil {
				e.text = []byte(`""`)
			}
			edited, copied = append(append(edited, body[copied:e.start]...), e.text...), e.end
		}
		if _, err := parseObject(append(edited, body[copied:]...)); err != nil {
			t.Errorf("%s became %s: %v", body, edited, err)
		}
	})
}
