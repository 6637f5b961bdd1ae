package hostlist

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func FuzzHostList(f *testing.F) {
	f.Add("a[08-10],b,c[1,3],c3")
	f.Add("r[1-2]n[9-10],7,[")
	f.Fuzz(func(t *testing.T, list string) {
		hosts, err := Expand(list)
		if err != nil || strings.Contains(strings.Join(hosts, ""), "]") {
			return
		}
		if again, err := Expand(Compress(hosts)); err != nil || !slices.Equal(again, hosts) {
			t.Errorf("%q: %q became %q: %v", list, hosts, again, err)
		}
	})
}

// TestNodeNamesResolve asks the C library, as Python and torch do. Numeric names need no DNS.
func TestNodeNamesResolve(t *testing.T) {
	addresses := strings.Fields("10.0.0.9 10.0.0.9 10.0.0.9 10.0.0.10 10.0.0.10 127.0.0.1 127.0.0.1")
	names := DistinctNames(addresses, addresses)
	if unique := slices.Compact(slices.Sorted(slices.Values(names))); len(unique) != len(names) {
		t.Errorf("names repeat: %q", names)
	}
	if again, _ := Expand(Compress(names)); !slices.Equal(again, names) {
		t.Errorf("%q became %q in a host list", names, again)
	}
	if got := DistinctNames([]string{"a", "a", "b"}, []string{"10.0.0.1", "10.0.0.1", "10.0.0.2"}); !slices.Equal(got, []string{"a", "10.0.0.1", "b"}) {
		t.Errorf("got %q", got)
	}
	addresses[len(addresses)-1] = "127.0.0.2"
	resolve := "import socket, sys; print(*(socket.getaddrinfo(n, 1, flags=socket.AI_NUMERICHOST)[0][4][0] for n in sys.argv[1:]))"
	hosttest.RequirePrograms(t, "python3")
	out, err := exec.CommandContext(t.Context(), "python3", append([]string{"-c", resolve}, names...)...).Output()
	if got := strings.Fields(string(out)); err != nil || !slices.Equal(got, addresses) {
		t.Errorf("%q resolve to %q, want %q: %v", names, got, addresses, err)
	}
}

func TestExpandAndCompress(t *testing.T) {
	for list, names := range map[string]string{
		"":              "",
		"n[9-10]":       "n9 n10",
		"n[09-10]":      "n09 n10",
		"n[1-3,7],gpu1": "n1 n2 n3 n7 gpu1",
		"n[2,1,1],n":    "n2 n1 n1 n",
	} {
		hosts := strings.Fields(names)
		if got, err := Expand(list); err != nil || !slices.Equal(got, hosts) {
			t.Errorf("Expand(%q) = %q, %v; want %q", list, got, err, hosts)
		}
		if got := Compress(hosts); got != list {
			t.Errorf("Compress(%q) = %q, want %q", hosts, got, list)
		}
	}
	for _, list := range []string{"n[1", "n[]", "n[a]", "n[2-1]", "n[0-65536]", "r[1-300]n[1-300]"} {
		if got, err := Expand(list); err == nil {
			t.Errorf("Expand(%q) returned %d hosts, want an error", list, len(got))
		}
	}
}
