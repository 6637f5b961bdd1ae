package nodetest

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// plugin is a device plugin for nvidia.com/gpu that runs in the test process. It speaks the gRPC protocol of
// k8s.io/kubelet/pkg/apis/deviceplugin/v1beta1/api.proto, whose few messages do not justify a gRPC dependency.
type plugin struct {
	devices []string

	mu        sync.Mutex
	unhealthy map[string]bool
	refuse    bool
	changed   chan struct{} // closed and replaced when unhealthy changes
}

// serve registers with the kubelet whose socket is in dir, again after each of its restarts, until ctx ends.
func (p *plugin) serve(ctx context.Context, dir string) {
	var h2c http.Protocols
	h2c.SetUnencryptedHTTP2(true)
	socket := dir + "/gpu.sock"
	pause := func() bool {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(200 * time.Millisecond):
			return true
		}
	}
	for pause() {
		os.Remove(socket) //nolint:errcheck // usually there is none
		l, err := net.Listen("unix", socket)
		if err != nil {
			continue // the kubelet has not created the directory yet
		}
		server := &http.Server{Protocols: &h2c, Handler: p, ReadHeaderTimeout: time.Minute}
		go server.Serve(l) //nolint:errcheck // it is closed below
		// Register once, and then poll until the socket disappears. A starting kubelet removes all sockets, which tells
		// plugins to register again.
		for err = register(ctx, dir, &h2c); err == nil && pause(); {
			_, err = os.Stat(socket)
		}
		server.Close() //nolint:errcheck // the socket may be gone
		l.Close()      //nolint:errcheck // Serve may not have started, and would unlink the next socket later
	}
}

func register(ctx context.Context, dir string, h2c *http.Protocols) error {
	transport := &http.Transport{Protocols: h2c, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", dir+"/kubelet.sock")
	}}
	defer transport.CloseIdleConnections()
	// The fields of a RegisterRequest are version, endpoint and resource_name.
	body := grpcFrame(encodeField(1, "v1beta1") + encodeField(2, "gpu.sock") + encodeField(3, "nvidia.com/gpu"))
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://localhost/v1beta1.Registration/Register",
		bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/grpc")
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if _, err := io.Copy(io.Discard, response.Body); err != nil {
		return err
	}
	if status := response.Trailer.Get("Grpc-Status"); status != "0" {
		return fmt.Errorf("registration failed with gRPC status %q", status)
	}
	return nil
}

// ServeHTTP implements the service DevicePlugin. Methods other than ListAndWatch and Allocate get an empty message.
func (p *plugin) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	request, err := io.ReadAll(r.Body)
	if err != nil || len(request) < grpcHeaderSize {
		return
	}
	w.Header().Set("Content-Type", "application/grpc")
	var reply strings.Builder
	switch path.Base(r.URL.Path) {
	case "ListAndWatch":
		p.listAndWatch(r.Context(), w)
		return
	case "Allocate":
		p.mu.Lock()
		refuse := p.refuse
		p.mu.Unlock()
		if refuse {
			w.Header().Set("Grpc-Status", "2")
			w.Header().Set("Grpc-Message", "the device plugin refuses")
			return
		}
		for _, container := range decodeRepeated(request[grpcHeaderSize:]) {
			env := encodeField(1, "NVIDIA_VISIBLE_DEVICES") + encodeField(2, strings.Join(decodeRepeated([]byte(container)), ","))
			reply.WriteString(encodeField(1, encodeField(1, env))) // AllocateResponse.container_responses[].envs
		}
	}
	w.Write(grpcFrame(reply.String())) //nolint:errcheck // the kubelet may have been killed
	w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
}

func (p *plugin) listAndWatch(ctx context.Context, w http.ResponseWriter) {
	for {
		var list strings.Builder
		p.mu.Lock()
		for _, id := range p.devices {
			health := "Healthy"
			if p.unhealthy[id] {
				health = "Unhealthy"
			}
			list.WriteString(encodeField(1, encodeField(1, id)+encodeField(2, health))) // ListAndWatchResponse.devices[]
		}
		changed := p.changed
		p.mu.Unlock()
		w.Write(grpcFrame(list.String()))     //nolint:errcheck // then ctx ends
		http.NewResponseController(w).Flush() //nolint:errcheck // as above
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// grpcHeaderSize covers the compression flag and the length in front of each message.
const grpcHeaderSize = 5

func grpcFrame(message string) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
}

// encodeField encodes a protobuf field that is a string or a message.
func encodeField(number protowire.Number, value string) string {
	return string(protowire.AppendString(protowire.AppendTag(nil, number, protowire.BytesType), value))
}

// decodeRepeated decodes a protobuf message that consists of one repeated string or message.
func decodeRepeated(message []byte) (values []string) {
	for {
		_, _, tagSize := protowire.ConsumeTag(message)
		if tagSize < 0 {
			return values
		}
		value, size := protowire.ConsumeString(message[tagSize:])
		if size < 0 {
			return values
		}
		values = append(values, value)
		message = message[tagSize+size:]
	}
}
