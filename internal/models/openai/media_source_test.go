package openai

import (
	"bytes"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// mediaHost returns a gateway that may fetch from a handler, and that handler's URL.
func mediaHost(t *testing.T, handler http.HandlerFunc) (*Gateway, string) {
	host := httptest.NewServer(handler)
	t.Cleanup(host.Close)
	g := gatewayOf(t, ofKind("llama.cpp"))
	g.MediaHosts, g.Log = []string{host.Listener.Addr().String()}, slog.New(slog.DiscardHandler)
	return g, host.URL
}

func chatWith(references ...string) string {
	return `{"messages":[{"content":[{"image_url":"` + strings.Join(references, `"},{"image_url":"`) + `"}]}]}`
}

func pictureOf(size int) []byte {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(size)}).Read(b)
	copy(b, picture)
	return b
}

func dataURL(b []byte) string { return "data:image/png;base64," + base64.StdEncoding.EncodeToString(b) }

func TestFailingMediaHost(t *testing.T) {
	content := pictureOf(200_000)
	for faults, status := range map[string]int{
		"503 500": 0, "reset cut": 0, "cut cut": 0,
		"503 503 503": http.StatusBadGateway, "cut reset cut": http.StatusBadGateway, "404": http.StatusBadRequest, "503 403": http.StatusBadRequest,
	} {
		t.Run(faults, func(t *testing.T) {
			t.Parallel()
			var calls atomic.Int64
			g, address := mediaHost(t, func(w http.ResponseWriter, _ *http.Request) {
				switch fault := append(strings.Fields(faults), "none")[calls.Add(1)-1]; fault {
				case "none":
					_, _ = w.Write(content)
				case "cut":
					_, _ = w.Write(content[:len(content)/2])
					panic(http.ErrAbortHandler)
				case "reset":
					panic(http.ErrAbortHandler)
				default:
					code, _ := strconv.Atoi(fault)
					w.WriteHeader(code)
				}
			})
			if status == 0 {
				got, err := sent(t, g, Caller{}, "m/v1/chat/completions", chatWith(address))
				unittest.Contains(t, "error", err, "")
				unittest.Equal(t, "the engine gets the picture", got == chatWith(dataURL(content)), true)
				return
			}
			g.Account = func(Caller, Usage) { t.Error("it counts against the model") }
			w := httptest.NewRecorder()
			g.ServeUpstream(w, httptest.NewRequest(http.MethodPost, "/models/m/v1/chat/completions", strings.NewReader(chatWith(address))), Caller{})
			unittest.Equal(t, w.Body.String(), w.Code, status)
		})
	}
}

// delayedHost answers each attempt after its delay.
type delayedHost chan time.Duration

func (h delayedHost) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := sleep(r.Context(), <-h); err != nil {
		return nil, err
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(picture))}, nil
}

func TestSilentMediaHost(t *testing.T) {
	const never, slow = time.Hour, 55 * time.Second
	for delays, want := range map[[mediaAttempts]time.Duration]time.Duration{
		{never, 0, 0}: mediaPatience, {never, never, 0}: 3 * mediaPatience, {slow, slow, slow}: slow, {never, never, never}: mediaTimeout,
	} {
		synctest.Test(t, func(t *testing.T) {
			host, began, u := make(delayedHost, mediaAttempts), time.Now(), &url.URL{Scheme: "http", Host: "slow"}
			for _, d := range delays {
				host <- d
			}
			ctx, cancel := context.WithTimeout(t.Context(), mediaTimeout)
			defer cancel()
			err := openMedia(ctx, &http.Client{Transport: host}, u).read(ctx, func(*medium) error { return nil })
			unittest.Equal(t, fmt.Sprint(delays), time.Since(began), want)
			unittest.Equal(t, "it has failed", err != nil, want == mediaTimeout)
			if err != nil {
				unittest.Equal(t, "status", asError(new(exchange).fetchError(u, err)).Status, http.StatusGatewayTimeout)
			}
		})
	}
}

// The sizes put references on the borders of what is inlined, and of the windows in which they are searched.
func TestMediaOfAnySizeReachTheEngine(t *testing.T) {
	g, address := mediaHost(t, func(w http.ResponseWriter, r *http.Request) {
		size, _ := strconv.Atoi(r.URL.RawQuery)
		_, _ = w.Write(pictureOf(size))
	})
	for seed := range uint64(10) {
		random := rand.New(rand.NewPCG(seed, 0))
		var urls, inlined []string
		for range 30 {
			size := inlinedMediaBytes - 3 + random.IntN([]int{7, 100_000}[random.IntN(2)])
			urls, inlined = append(urls, fmt.Sprint(address, "?", size)), append(inlined, dataURL(pictureOf(size)))
		}
		if got, err := sent(t, g, Caller{}, "m/v1/chat/completions", chatWith(urls...)); err != nil || got != chatWith(inlined...) {
			t.Errorf("seed %d: the engine got another body of %d bytes, %v", seed, len(got), err)
		}
	}
	f := &mediaFile{mark: "MARK"}
	for at := 32<<10 - 2*f.referenceLength(); at <= 32<<10; at++ {
		found, err := f.findReferences(strings.NewReader(strings.Repeat(" ", at) + f.mark + fmt.Sprintf(referenceFormat, 8, 9) + `"`))
		unittest.Equal(t, "references", fmt.Sprint(found, err), fmt.Sprintf("[{%d 8 9}] <nil>", at))
	}
}

func TestLongVideoStaysOutsideMemory(t *testing.T) {
	block := bytes.Repeat([]byte("v"), 1<<20)
	g, address := mediaHost(t, func(w http.ResponseWriter, _ *http.Request) {
		for range maxMediumBytes / len(block) {
			_, _ = w.Write(block)
		}
	})
	body := chatWith(address)
	x := &exchange{gateway: g, r: httptest.NewRequest(http.MethodPost, "/models/m/v1/chat/completions", nil), req: request{raw: []byte(body)}}
	x.admitted, _ = g.Limits.admit(Caller{}, time.Now())
	defer x.closeMedia()
	unittest.Contains(t, "route", x.routeByPath(), "")
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := x.prepareForEngine()
	unittest.Contains(t, "fetch", err, "")
	p, err := x.rewrite(endpoint.Engine{Kind: "llama.cpp"}, &listing{})
	unittest.Contains(t, "rewrite", err, "")
	n, _ := io.Copy(io.Discard, p.open())
	runtime.ReadMemStats(&after)
	encoded := base64.StdEncoding.EncodedLen(maxMediumBytes)
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > maxMediumBytes/10 || n != p.size || n < int64(encoded) {
		t.Errorf("%d of %d bytes were sent, and %d MiB allocated", n, p.size, allocated>>20)
	}
	unittest.Equal(t, "the key's bytes in flight", x.admitted.ofKey.disk, encoded)
	passedOn, _ := io.ReadAll(x.asReceived().open())
	unittest.Equal(t, "what the next leader would get", string(passedOn), body)

	g.Limits.MaxBodyBytes = encoded / diskFactor
	_, err = sent(t, g, Caller{}, "m/v1/chat/completions", body)
	unittest.Contains(t, "another of that key", err, "uploads in flight")
}
