package auth

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// laptop returns commands of a user on another machine, who has only a home directory.
func laptop(t *testing.T) func(args ...string) *exec.Cmd {
	home := t.TempDir()
	return func(args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), harness.Binary(t), args...)
		cmd.Env = []string{"HOME=" + home, datadir.TestSystemSocket + "=" + filepath.Join(home, "none")}
		return cmd
	}
}

func TestLoginWithToken(t *testing.T) {
	t.Parallel()
	s := harness.Serve(t, "2x2xH100-80GB")
	gpupool, url := laptop(t), "http://"+s.Addr
	paste := func(token string) harness.Result {
		cmd := gpupool("login", url)
		cmd.Stdin = strings.NewReader(token + "\n")
		return harness.Run(cmd)
	}
	if got := paste("gpk_wrong"); got.Code == 0 || harness.Run(gpupool("ps", "--server", url)).Code == 0 {
		t.Errorf("a wrong token was kept: %s", got)
	}
	if got := paste(s.Token()); got.Stdout != "logged in to "+url+" as admin\n" {
		t.Fatal(got)
	}
	if got := harness.Run(gpupool("tenants")); !strings.Contains(got.Stdout, "default") {
		t.Errorf("the server was not remembered: %s", got)
	}
	if got := harness.Run(gpupool("tenants", "--server", "http://localhost:"+strings.Split(s.Addr, ":")[1])); !strings.Contains(got.Stderr, "requires a token") {
		t.Errorf("the token went to another address: %s", got)
	}
	if got := harness.Run(gpupool("logout")); got.Code != 0 || harness.Run(gpupool("ps", "--server", url)).Code == 0 {
		t.Errorf("the login outlived logout: %s", got)
	}
}

func TestSignInNeedsItsCookie(t *testing.T) {
	t.Parallel()
	issuer, _ := newIssuer(t)
	config := filepath.Join(t.TempDir(), "gpupool.yaml")
	harness.Must(t, os.WriteFile(config, fmt.Appendf(nil, "auth: {oidc: {issuer: %q}}", issuer), 0o600))
	s := harness.Serve(t, "2x2xH100-80GB", "--config", config)
	jar, _ := cookiejar.New(nil)
	browser := &http.Client{Jar: jar, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	for _, step := range []struct {
		path string
		want int
	}{{"/auth/callback?code=c&state=", 403}, {"/auth/login", 302}, {"/auth/callback?code=c&state=forged", 403}} {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+s.Addr+step.path, nil)
		resp, err := browser.Do(req)
		harness.Must(t, err)
		var body bytes.Buffer
		_, _ = body.ReadFrom(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != step.want || step.want == 403 && !strings.Contains(body.String(), "not started in this browser") {
			t.Errorf("%s: %s: %s", step.path, resp.Status, &body)
		}
	}
}

// startKeycloak starts a real Keycloak with one realm, and returns its issuer.
func startKeycloak(t *testing.T, server string) string {
	home, err := filepath.Abs("../../../bin/keycloak")
	harness.Must(t, err)
	realm, err := os.ReadFile("testdata/keycloak-realm.json")
	harness.Must(t, err)
	harness.Must(t, os.MkdirAll(home+"/data/import", 0o700))
	harness.Must(t, os.WriteFile(home+"/data/import/lab-realm.json", bytes.ReplaceAll(realm, []byte("SERVER"), []byte(server)), 0o600))
	port := fmt.Sprint(hosttest.FreePort(t))
	var log harness.Buffer
	cmd := exec.CommandContext(t.Context(), home+"/bin/kc.sh", "start-dev", "--import-realm", "--db", "dev-mem", "--http-host", "127.0.0.1", "--http-port", port)
	cmd.Env = append(os.Environ(), "JAVA_OPTS_APPEND=-XX:TieredStopAtLevel=1")
	cmd.Stdout = &log
	cmd.Stderr = &log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	harness.Must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	says := func(text string) bool { return strings.Contains(log.String(), text) }
	if harness.Poll(ctx, func() bool { return says("Listening on") || says("Failed to") }); !says("Listening on") {
		t.Fatalf("Keycloak did not start:\n%s", log.String())
	}
	return "http://127.0.0.1:" + port + "/realms/lab"
}

// newBrowser starts a Chromium without cookies, and returns a function that performs actions in it.
func newBrowser(t *testing.T) func(...chromedp.Action[chromedp.Void]) {
	hosttest.RequirePrograms(t, "chromium")
	allocator, stop := chromedp.NewExecAllocator(t.Context(), append(chromedp.DefaultExecAllocatorOptions[:], chromedp.NoSandbox, chromedp.DisableGPU, chromedp.WSURLReadTimeout(5*time.Minute))...)
	t.Cleanup(stop)
	ctx, closeTab := chromedp.NewContext(allocator)
	t.Cleanup(closeTab)
	ctx, cancel := context.WithTimeout(ctx, 8*time.Minute)
	t.Cleanup(cancel)
	return func(actions ...chromedp.Action[chromedp.Void]) {
		t.Helper()
		harness.Must(t, chromedp.Do(ctx, actions...))
	}
}

func TestKeycloak(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-login")
	addr := hosttest.FreeAddress(t)
	config := filepath.Join(t.TempDir(), "gpupool.yaml")
	harness.Must(t, os.WriteFile(config, fmt.Appendf(nil, "auth: {oidc: {issuer: %q, groups_claim: realm_access.roles, admins: [gpu-admins]}}", startKeycloak(t, "http://"+addr)), 0o600))
	admin := harness.Serve(t, "2x2xH100-80GB", "--config", config, "--listen", addr).Run
	admin("tenants", "create", "vision")
	signIn := func(do func(...chromedp.Action[chromedp.Void]), user string) {
		do(chromedp.SendKeys(chromedp.CSS("#username"), user), chromedp.SendKeys(chromedp.CSS("#password"), "test"), chromedp.Click(chromedp.CSS("#kc-login")))
	}

	t.Run("command line", func(t *testing.T) {
		gpupool, do := laptop(t), newBrowser(t)
		var output harness.Buffer
		login := gpupool("login", "http://"+addr)
		login.Stdout, login.Stderr = &output, &output
		harness.Must(t, login.Start())
		harness.Until(t.Context(), t, "login shows an address", func() bool { return strings.Contains(output.String(), "\n") })
		address := regexp.MustCompile(`^Open (\S+)`).FindStringSubmatch(output.String())
		if address == nil {
			t.Fatal(output.String())
		}
		do(chromedp.Navigate(address[1]))
		signIn(do, "tenant")
		do(chromedp.Click(chromedp.CSS("[name=accept]")))
		if err := login.Wait(); err != nil || !strings.Contains(output.String(), "as tenant vision") {
			t.Fatalf("%v: %s", err, output.String())
		}
		got := harness.Run(gpupool("run", "sh", "-c", "echo began; sleep 50; echo ended")) // A token lasts 20 s.
		t.Logf("%s%s", output.String(), got)
		if got.Code != 0 || got.Stdout != "began\nended\n" {
			t.Error("run did not outlive its token")
		}
	})
	t.Run("web UI", func(t *testing.T) {
		do := newBrowser(t)
		do(chromedp.Navigate("http://"+addr), chromedp.Click(chromedp.CSS("#provider")))
		signIn(do, "admin")
		do(chromedp.WaitVisible(chromedp.CSS(".menubutton")))
		time.Sleep(25 * time.Second) // The session must outlive Keycloak's token, which lasts 20 s by the real clock.
		do(chromedp.Navigate("http://"+addr+"/tenants"), chromedp.WaitVisible(chromedp.CSS("table.list")))
		if log := admin("audit", "-o", "json").Stdout; !regexp.MustCompile(`open-session.*admin@example\.org|admin@example\.org.*open-session`).MatchString(log) {
			t.Errorf("the audit log lacks the sign-in:\n%s", log)
		}
	})
}
