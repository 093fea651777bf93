package compat

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

const (
	objects  = 10_000
	pageSize = 500
	writers  = 32

	definitionsPath = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
	widgetsPath     = "/apis/example.com/v1/widgets"

	definition = `{
		"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
		"metadata": {"name": "widgets.example.com"},
		"spec": {
			"group": "example.com", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
			"versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema":
				{"type": "object", "properties": {"size": {"type": "integer"}}}}}]}}`
)

type widget struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name            string `json:"name"`
		UID             string `json:"uid,omitempty"`
		ResourceVersion int64  `json:"resourceVersion,string,omitempty"`
	} `json:"metadata"`
	Size int `json:"size"`
}

type widgetPage struct {
	Metadata struct {
		ResourceVersion    int64 `json:",string"`
		Continue           string
		RemainingItemCount int
	}
	Items []widget
}

type widgetEvent struct {
	Type   string
	Object struct {
		widget
		// Message describes an event of the type ERROR.
		Message string
	}
}

func TestKubernetes(t *testing.T) {
	program(t, "QUORATE_TEST_APISERVER")
	forEachServerSerially(t, 4*time.Minute, func(t *testing.T, c *cluster) {
		// Without the watch cache, every page and every watch reaches the store.
		s := startAPIServer(c, "--watch-cache=false", "--etcd-compaction-interval=0")
		if isRetried, err := s.call("POST", definitionsPath, []byte(definition), nil); !isRetried || !isConflict(err) {
			c.check(err)
		}
		s.await(widgetsPath)
		events := s.watch(c.revision())
		widgets := make([]widget, objects)
		for i := range widgets {
			widgets[i] = widget{APIVersion: "example.com/v1", Kind: "Widget"}
			widgets[i].Metadata.Name = fmt.Sprintf("widget-%05d", i)
		}

		t.Log("creating objects across the loss of a leader")
		s.writeAll(widgets, c.failOver)
		expectEvents(c, events, "ADDED", widgets)
		created, firstPage := slices.Clone(widgets), s.firstPage()

		t.Log("updating objects across a compaction and a restart of all members")
		s.writeAll(widgets, func() {
			c.compact(firstPage.Metadata.ResourceVersion)
			c.kill(c.members...)
			c.startAll()
		})
		expectEvents(c, events, "MODIFIED", widgets)
		if err := s.write(new(created[0])); !isConflict(err) {
			t.Fatalf("update of a stale object: got %v, want a conflict", err)
		}

		t.Log("continuing a list that began before the updates")
		s.expectPages(firstPage, created)

		t.Log("reading through the watch cache of a second API server")
		checkWatchCache(s, widgets)

		t.Log("waiting for the compactor of a third API server")
		startAPIServer(c, "--watch-cache=false", "--etcd-compaction-interval=500ms")
		c.poll("the expiry of the list", func(context.Context) bool {
			_, err := s.page(firstPage.Metadata.Continue)
			return errors.Is(err, httpError(http.StatusGone))
		})
	})
}

// checkWatchCache checks that an API server with default settings observes another server's writes.
func checkWatchCache(writer *apiServer, widgets []widget) {
	c, changed := writer.c, widgets[:100]
	cached := startAPIServer(c)
	// The server rejects this request until it has filled its cache.
	cached.await(widgetsPath + "?resourceVersion=0&labelSelector=absent")
	events := cached.watch(c.revision())
	writer.writeAll(changed, func() {})
	expectEvents(c, events, "MODIFIED", changed)

	c.failOver()
	c.check(writer.write(&widgets[0]))
	// The cache can reach this revision only by a progress notification, which a list requests.
	revision := c.put("unwatched", "")
	cached.await(widgetsPath + "?labelSelector=absent")
	cached.await(fmt.Sprintf("%s/%s?resourceVersion=%d", widgetsPath, widgets[0].Metadata.Name, revision))
	cached.expectPages(cached.firstPage(), widgets)
}

func isConflict(err error) bool { return errors.Is(err, httpError(http.StatusConflict)) }

// write creates or updates a widget exactly once, and replaces it with the stored object.
func (s *apiServer) write(w *widget) error {
	w.Size++
	size, objectPath := w.Size, widgetsPath+"/"+w.Metadata.Name
	method, path := "PUT", objectPath
	if w.Metadata.ResourceVersion == 0 {
		method, path = "POST", widgetsPath
	}
	body, err := json.Marshal(w)
	if err != nil {
		return err
	}
	isRetried, err := s.call(method, path, body, w)
	if isRetried && isConflict(err) {
		_, err = s.call("GET", objectPath, nil, w)
	}
	if err == nil && w.Size != size {
		return fmt.Errorf("size of %s: got %d, want %d", w.Metadata.Name, w.Size, size)
	}
	return err
}

// writeAll writes the widgets concurrently, and calls fault when half of the writes have begun.
func (s *apiServer) writeAll(widgets []widget, fault func()) {
	s.c.t.Helper()
	var begun atomic.Int64
	halfway := make(chan struct{}, 1)
	var waits []func()
	for writer := range writers {
		waits = append(waits, s.c.background(func() error {
			for i := writer; i < len(widgets); i += writers {
				if begun.Add(1) == int64(len(widgets)/2) {
					halfway <- struct{}{}
				}
				if err := s.write(&widgets[i]); err != nil {
					return err
				}
			}
			return nil
		}))
	}
	receive(s.c, halfway)
	fault()
	for _, wait := range waits {
		wait()
	}
}

func (s *apiServer) page(token string) (page widgetPage, err error) {
	path := fmt.Sprintf("%s?limit=%d&continue=%s", widgetsPath, pageSize, url.QueryEscape(token))
	_, err = s.call("GET", path, nil, &page)
	return page, err
}

func (s *apiServer) firstPage() widgetPage {
	s.c.t.Helper()
	page, err := s.page("")
	s.c.check(err)
	return page
}

// expectPages continues a list, and checks that its pages contain exactly the given widgets.
func (s *apiServer) expectPages(page widgetPage, want []widget) {
	s.c.t.Helper()
	for {
		equal(s.c, "page size", len(page.Items), min(pageSize, len(want)))
		for i, item := range page.Items {
			equal(s.c, "listed object", item, want[i])
		}
		want = want[len(page.Items):]
		equal(s.c, "remaining items", page.Metadata.RemainingItemCount, len(want))
		equal(s.c, "the list continues", page.Metadata.Continue != "", len(want) > 0)
		if len(want) == 0 {
			return
		}
		var err error
		page, err = s.page(page.Metadata.Continue)
		s.c.check(err)
	}
}

// watch delivers the events after a revision. If the stream ends, it resumes after the last event.
// It delivers every error except the absence of a leader as an event.
func (s *apiServer) watch(revision int64) <-chan widgetEvent {
	events := make(chan widgetEvent, objects)
	s.c.background(func() error {
		for {
			path := fmt.Sprintf("%s?watch=true&resourceVersion=%d", widgetsPath, revision)
			body, err := retry(s.c, func(context.Context) (io.ReadCloser, error) {
				return s.open(s.c.ctx, "GET", path, nil)
			})
			if err != nil {
				return err
			}
			for decoder := json.NewDecoder(body); ; {
				var event widgetEvent
				if decoder.Decode(&event) != nil || strings.Contains(event.Object.Message, "no leader") {
					break
				}
				revision = max(revision, event.Object.Metadata.ResourceVersion)
				select {
				case events <- event:
				case <-s.c.ctx.Done():
				}
			}
			body.Close()
			time.Sleep(retryDelay)
		}
	})
	return events
}

// expectEvents checks that the next events are exactly the given writes, in revision order.
func expectEvents(c *cluster, events <-chan widgetEvent, eventType string, widgets []widget) {
	c.t.Helper()
	byRevision := func(a, b widget) int { return int(a.Metadata.ResourceVersion - b.Metadata.ResourceVersion) }
	for _, want := range slices.SortedFunc(slices.Values(widgets), byRevision) {
		event := receive(c, events)
		equal(c, "watch error", event.Object.Message, "")
		equal(c, "event type", event.Type, eventType)
		equal(c, "watched object", event.Object.widget, want)
	}
}
