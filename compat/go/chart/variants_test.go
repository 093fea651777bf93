//go:build linux

package chart

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

// customKinds are the resources of the operators, with their groups.
var customKinds = map[string]string{
	"Certificate": "cert-manager.io", "Issuer": "cert-manager.io",
	"ServiceMonitor": "monitoring.coreos.com", "PrometheusRule": "monitoring.coreos.com",
}

// TestVariants sends each object of each variant in ci/ to the API server.
// An unknown field, a warning or a violation of the restricted pod security standard fails.
func TestVariants(t *testing.T) {
	c := startCluster(t)
	for kind, group := range customKinds {
		c.define(kind, group)
	}
	variants, _ := filepath.Glob(c.chart + "/ci/*-values.yaml")
	if len(variants) == 0 {
		t.Fatal("the chart has no variants")
	}
	for _, variant := range variants {
		objects := c.render(variant)
		for _, object := range objects {
			c.check(c.apply(object, "&dryRun=All"))
		}
		t.Logf("%s: %d objects", filepath.Base(variant), len(objects))
	}

	// The same check must reject mistakes.
	for _, mistake := range [][2]string{
		{"podManagementPolicy", "podManagementPolitics"},
		{"allowPrivilegeEscalation: false", "allowPrivilegeEscalation: true"},
	} {
		isRejected := false
		for _, object := range c.render(variants[0]) {
			wrong := strings.ReplaceAll(object, mistake[0], mistake[1])
			isRejected = isRejected || c.apply(wrong, "&dryRun=All") != nil
		}
		if !isRejected {
			t.Errorf("'%s' was accepted", mistake[1])
		}
	}

	// `helm template` cannot read the stored secrets. Its new ones must not replace them.
	for _, isFirst := range []bool{true, false} {
		for _, object := range c.render(c.chart + "/ci/tls-values.yaml") {
			if strings.Contains(object, "\nkind: Secret\n") {
				if err := c.apply(object, ""); (err == nil) != isFirst {
					t.Errorf("a secret has the result %v; first installation: %t", err, isFirst)
				}
			}
		}
	}
}

// define creates a custom resource. Without the operator's own definition, it accepts any fields.
func (c *cluster) define(kind, group string) {
	name := plural(kind) + "." + group
	definition := fmt.Appendf(nil, `{"apiVersion": "apiextensions.k8s.io/v1",
		"kind": "CustomResourceDefinition", "metadata": {"name": %q},
		"spec": {"group": %q, "scope": "Namespaced", "names": {"kind": %q, "plural": %q},
		"versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema":
			{"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}]}}`, name, group, kind, plural(kind))
	var err error
	if directory := os.Getenv("QUORATE_TEST_CRDS"); directory != "" {
		definition, err = os.ReadFile(filepath.Join(directory, name+".yaml"))
		c.check(err)
	} else {
		c.Logf("the fields of %s are NOT CHECKED; set QUORATE_TEST_CRDS", name)
	}
	definition, err = yaml.YAMLToJSON(definition)
	c.check(err)
	// A definition may cause warnings, so only its effect is checked.
	created := c.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", string(definition), nil)
	c.await(func() error {
		if err := c.call("GET", "/apis/"+group+"/v1/"+plural(kind), "", nil); err != nil {
			return fmt.Errorf("%w, after %v", err, created)
		}
		return nil
	})
}

// render runs `helm template`, which needs a choice of TLS for clients. The values may replace it.
func (c *cluster) render(values string) []string {
	choice := c.write("choice.yaml", []byte("auth: {client: {secureTransport: true}}"))
	manifest, err := c.helm("template", release, c.chart, "--values", choice, "--values", values)
	c.check(err)
	return strings.Split(manifest, "\n---\n")
}

func (c *cluster) apply(text, options string) error {
	var object struct {
		APIVersion, Kind string
		Metadata         metadata
	}
	c.check(yaml.Unmarshal([]byte(text), &object))
	root := "/apis/"
	if object.APIVersion == "v1" {
		root = "/api/"
	}
	path := fmt.Sprintf("%s%s/namespaces/%s/%s/%s?fieldManager=test&fieldValidation=Strict%s",
		root, object.APIVersion, namespace, plural(object.Kind), object.Metadata.Name, options)
	return c.call("PATCH", path, text, nil)
}

func plural(kind string) string {
	return strings.Replace(strings.ToLower(kind)+"s", "policys", "policies", 1)
}
