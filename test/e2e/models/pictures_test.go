package models

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"

	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/test/harness"
)

// playHeadline starts all models, and sends them the headline's answers at its rate until stop is called.
func (s *modelServer) playHeadline() (stop func()) {
	ctx, cancel := context.WithCancel(s.ctx)
	var clients sync.WaitGroup
	models := s.list().Data
	send := func(model, tokens int) {
		clients.Go(func() { _ = s.api.stream(ctx, models[model].ID, models[model].ID, tokens, s.progressed) }) // The pictures show any failure.
	}
	for i := range models {
		send(i, 2)
	}
	clients.Wait()
	clients.Go(func() {
		traffic, began := serving.Poisson(1, len(models), serving.DefaultRatePerModel, time.Hour), time.Now()
		for _, r := range traffic.Requests {
			select {
			case <-time.After(r.At - traffic.From - time.Since(began)):
				send(r.Model, r.Output)
			case <-ctx.Done():
				return
			}
		}
	})
	return func() { cancel(); clients.Wait() }
}

// TestPictures stores screenshots of the web UI under load in the directory GPUPOOL_SHOTS. scripts/pictures.sh runs it.
func TestPictures(t *testing.T) {
	s := newTimedServer(t, 5)
	dir := cmp.Or(os.Getenv("GPUPOOL_SHOTS"), t.TempDir())
	s.addHeadlineModels()
	defer s.wantNoEngineFailures()
	defer s.playHeadline()()
	time.Sleep(4 * time.Minute) // The timeline fills up.
	ctx, cancel := chromedp.NewExecAllocator(s.ctx, append(chromedp.DefaultExecAllocatorOptions[:], chromedp.NoSandbox, chromedp.DisableGPU)...)
	defer cancel()
	ctx, cancel = chromedp.NewContext(ctx)
	defer cancel()
	_, err := chromedp.Call(ctx, page.AddScriptToEvaluateOnNewDocument, page.AddScriptToEvaluateOnNewDocumentParams{
		Source: fmt.Sprintf("sessionStorage.setItem('gpupool.token', %q)", s.api.key)})
	harness.Must(s.t, err)
	for _, p := range []struct {
		name, path, theme string
		width, height     int64
		waitFor, scrollTo string // selectors
	}{
		{"timeline", "/models", "light", 1280, 760, ".swaplane", ".swaps"},
		{"narrow", "/models", "light", 390, 1800, ".swaplane", "body"},
		{"dark", "/models", "dark", 1280, 2400, ".swaplane", "body"},
		{"requests", "/models", "light", 1280, 420, ".swaplane", ".requests"},
		{"usage", "/usage", "light", 1280, 800, ".comparison", "body"},
	} {
		_, err := chromedp.Call(ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: p.theme}}})
		harness.Must(s.t, err)
		harness.Must(s.t, chromedp.Do(ctx, chromedp.EmulateViewport(p.width, p.height), chromedp.Navigate(s.api.url+p.path)))
		s.waitFor("the page is drawn", func() bool {
			drawn, _ := chromedp.Run(ctx, chromedp.Evaluate[bool](fmt.Sprintf("Boolean(document.querySelector(%q)) && (document.querySelector(%q).scrollIntoView(), true)", p.waitFor, p.scrollTo)))
			return drawn
		})
		png, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
		harness.Must(s.t, err)
		harness.Must(s.t, os.WriteFile(filepath.Join(dir, p.name+".png"), png, 0o644))
	}
}
