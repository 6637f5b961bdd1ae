package web_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/gpupool/gpupool/internal/server/web"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func TestSubPathIsExplained(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	ui := web.New(http.NotFoundHandler())
	proxy := httptest.NewServer(http.StripPrefix("/gpupool", ui))
	defer proxy.Close()
	open(t, &pool{url: proxy.URL}, phone, "", "/gpupool/").sees("needs a host name or a port of its own")

	// With its style sheet, the notice must not flash while the scripts load.
	withoutScripts := http.NewServeMux()
	withoutScripts.Handle("/", ui)
	withoutScripts.Handle("/page/main.js", http.NotFoundHandler())
	direct := httptest.NewServer(withoutScripts)
	defer direct.Close()
	open(t, &pool{url: direct.URL}, phone, "", "/").until("!document.querySelector('.without-assets').checkVisibility()")
}
