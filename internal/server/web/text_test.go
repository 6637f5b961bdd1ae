package web_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/server/web"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestUsersText runs the scripts that interpret the output of tasks and models.
func TestUsersText(t *testing.T) {
	hosttest.Long(t)
	server := httptest.NewServer(web.New(http.NotFoundHandler()))
	t.Cleanup(server.Close)
	b := open(t, &pool{url: server.URL}, desktop, "", "/")
	b.exec(`for (const name of ['terminal', 'markdown', 'notebook', 'vendor/preact']) Object.assign(window, await import('/page/' + name + '.js'))
		window.drawn = (content) => { const box = document.createElement('div'); render(content, box); return box }`)
	const (
		screen  = "terminalLines(%s).map(line => line.map(run => run.style ? `{${run.style}:${run.text}}` : run.text).join('')).join('|')"
		html    = "drawn(markdown(%s)).innerHTML"
		code    = "drawn(markdown(%s)).querySelector('pre').textContent"
		address = "serverAddress(%s)?.url ?? ''"
	)
	for _, c := range []struct{ script, input, want string }{
		{screen, "10% slow\r99%\r\nnext\n", "99% slow|next"},
		{screen, "long text\r\x1b[Kok", "ok"},
		{screen, "outer 1\ninner 1\x1b[A\router 2\n\rinner 2", "outer 2|inner 2"},
		{screen, "\x1b[1;31mbad\x1b[m \x1b[38;5;46ma\x1b[48;2;1;31;0mb", "{ansi1 bold:bad} {ansi2:ab}"},
		{screen, "ab\bc\td", "ac      d"},
		{screen, "\x1b]8;;https://example.org\x1b\\link\x1b]8;;\a\x1b[?25l\x1b(B\x00<b>\x1b[3", "link<b>"},
		{screen, "old\x1b[2J\x1b[Hnew", "old|new"},
		{screen, "\x1b[999999999B\x1b[999999999Cx", "|" + strings.Repeat(" ", 500) + "x"},
		{html, "**a** `<b>` 2 * 3 * 4 ![x](y)", "<p><strong>a</strong> <code>&lt;b&gt;</code> 2 * 3 * 4 ![x](y)</p>"},
		{html, "|a|\n|-|\n|b|", `<div class="scrolls" tabindex="0"><table><thead><tr><th>a</th></tr></thead><tbody><tr><td>b</td></tr></tbody></table></div>`},
		{html, "***a*** **b *c* d** *e **f** g*", "<p><strong><em>a</em></strong> <strong>b <em>c</em> d</strong> <em>e <strong>f</strong> g</em></p>"},
		{html, "|a \\| b|\n|-|", `<div class="scrolls" tabindex="0"><table><thead><tr><th>a | b</th></tr></thead><tbody></tbody></table></div>`},
		{code, "  ```py\n  # **a**\n      b", "# **a**\n    b"},
		{code, "````\n```\n````\nafter", "```"},
		{address, "http://0.0.0.0:8888/lab?token=a1\nhttp://localhost:6006/", "http://localhost:8888/lab?token=a1"},
		{address, "http://localhost:80@example.org/", "http://localhost:80/"},
		{address, "http://example.org:8888/", ""},
	} {
		input, err := json.Marshal(c.input)
		ok(t, err)
		if got := js[string](b, fmt.Sprintf(c.script, input)); got != c.want {
			t.Errorf("%q became %q, want %q", c.input, got, c.want)
		}
	}

	// Random sequences must neither throw nor leave a control character on the screen.
	b.exec(`let seed = 1
		const pieces = ['\x1b', '\x1b[', '\x1b[', '38;5', '2', '99', '|-|', '~~~', ...';]\r\n\b\tABCDGHJKm*# ']
		for (let i = 0; i < 2000; i++) {
			const text = Array.from({length: 60}, () => pieces[(seed = seed * 16807 % 2147483647) % pieces.length]).join('')
			markdown(text)
			if (/[\x00-\x1f]|undefined/.test(terminalLines(text).map(plainLine).join())) throw new Error(JSON.stringify(text))
		}`)
}
