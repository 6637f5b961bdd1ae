package redis

import (
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/journal"
)

var validURLs = map[string]string{
	"redis://a":                     "[a:6379] db=0 gpupool",
	"redis://[::1]":                 "[[::1]:6379] db=0 gpupool",
	"redis://a:1/2?name=lab":        "[a:1] db=2 lab",
	"rediss://a?db=3":               "[a:6379] db=3 gpupool tls",
	"unix:///run/redis?db=1":        "[/run/redis] db=1 gpupool",
	"redis+sentinel://a,b:1/main":   "[a:26379 b:1] db=0 gpupool primary=main",
	"redis+sentinel://a:1,b:2/main": "[a:1 b:2] db=0 gpupool primary=main",
	"rediss+cluster://a:1,b:2":      "[a:1 b:2] db=0 gpupool tls cluster",
}

var invalidURLs = map[string]string{
	"redis://u:hunter2@a:x":       "cannot be parsed",
	"redis://u:12/hunter2@a":      "not a number",
	"redis://":                    "host is missing",
	"unix://":                     "path is missing",
	"redis://a,b":                 "several hosts",
	"redis://a/x":                 "not a number",
	"redis://a/-1":                "not a number",
	"redis://a?password=hunter2":  `unknown parameter "password"`,
	"redis://a?name={x}":          "a space or a brace",
	"redis://u@a":                 "no password",
	"redis+sentinel://a":          "primary's name",
	"redis+cluster://a/1":         "selecting a database",
	"redis+other://a":             "unknown scheme",
	"rediss://a?cert=c.pem":       "set together",
	"rediss://a?ca=" + os.DevNull: "no certificate",
}

func TestParseURL(t *testing.T) {
	for raw, want := range validURLs {
		a, err := parse(Options{URL: raw})
		if err != nil || !IsURL(raw) {
			t.Errorf("%s is not accepted: %v", raw, err)
			continue
		}
		got := fmt.Sprintf("%v db=%d %s", a.client.Addrs, a.client.DB, a.journal)
		if a.client.TLSConfig != nil {
			got += " tls"
		}
		if a.client.IsClusterMode {
			got += " cluster"
		}
		if a.client.MasterName != "" {
			got += " primary=" + a.client.MasterName
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", raw, got, want)
		}
	}
	for raw, want := range invalidURLs {
		_, err := parse(Options{URL: raw})
		if got := fmt.Sprint(err); !strings.Contains(got, want) || strings.Contains(got, "hunter2") {
			t.Errorf("%s: got %s, want %q and no password", raw, got, want)
		}
	}
}

func TestRedactedURL(t *testing.T) {
	if got := Redact("rediss://u:hunter2@a:1/2?name=lab&key=k.pem"); got != "rediss://a:1/2?name=lab" {
		t.Errorf("got %s", got)
	}
}

// A URL is either rejected with a journal error, or gives usable options. Parsing opens no connection.
func FuzzParseURL(f *testing.F) {
	for _, seeds := range []map[string]string{validURLs, invalidURLs} {
		for raw := range seeds {
			f.Add(raw)
		}
	}
	f.Fuzz(func(t *testing.T, raw string) {
		if u, err := url.Parse(raw); err == nil && (u.Query().Has("ca") || u.Query().Has("cert")) {
			return // These parameters would make the fuzzer read arbitrary files.
		}
		a, err := parse(Options{URL: raw})
		if err != nil {
			if journal.CodeOf(err) != journal.ErrFailed {
				t.Fatalf("got %v, want %s", err, journal.ErrFailed)
			}
			return
		}
		if len(a.client.Addrs) == 0 || slices.Contains(a.client.Addrs, "") || a.client.DB < 0 {
			t.Errorf("addresses %q, database %d", a.client.Addrs, a.client.DB)
		}
		if a.journal == "" || strings.ContainsAny(a.journal, "{}") {
			t.Errorf("the name %q is not a valid hash tag", a.journal)
		}
		if secure := strings.HasPrefix(strings.ToLower(raw), "rediss"); secure != (a.client.TLSConfig != nil) {
			t.Errorf("want TLS: %t", secure)
		}
	})
}

func TestRedactHidesPasswordWithSlash(t *testing.T) {
	if got := Redact("redis://:12/secret@host:6379"); got != "(not a URL)" {
		t.Errorf("got %q", got)
	}
}
