import static java.util.concurrent.TimeUnit.MINUTES;

import io.fabric8.kubernetes.api.model.*;
import io.fabric8.kubernetes.api.model.apps.DeploymentBuilder;
import io.fabric8.kubernetes.client.*;
import io.fabric8.kubernetes.client.extended.leaderelection.*;
import io.fabric8.kubernetes.client.extended.leaderelection.resourcelock.LeaseLock;
import java.io.*;
import java.net.*;
import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;

/** What people do with the Java client fabric8. Run it from the repository's root. */
public class Fabric8 {
  static int failed;

  static void check(String name, Callable<Boolean> step) {
    boolean ok = false;
    try {
      ok = step.call();
    } catch (Exception error) {
      error.printStackTrace();
    }
    failed += ok ? 0 : 1;
    System.out.println((ok ? "ok " : "FAILED ") + name);
  }

  public static void main(String[] arguments) throws Exception {
    var ns = "clients-" + ProcessHandle.current().pid();
    var config = io.fabric8.kubernetes.client.Config.fromKubeconfig(new File(System.getenv("KUBECONFIG")));
    config.setNamespace(ns);
    var client = new KubernetesClientBuilder().withConfig(config).build();
    check("version", () -> client.getKubernetesVersion().getMinor().equals("37"));
    client.resource(new NamespaceBuilder().withNewMetadata().withName(ns).endMetadata().build()).create();
    var informer = client.pods().inform();
    client.resource(new DeploymentBuilder().withNewMetadata().withName("web").endMetadata()
        .withNewSpec().withNewSelector().addToMatchLabels("app", "web").endSelector()
        .withNewTemplate().withNewMetadata().addToLabels("app", "web").endMetadata()
        .withNewSpec().addNewContainer().withName("web").withImage("kybern/hello:1").endContainer().endSpec()
        .endTemplate().endSpec().build()).serverSideApply();
    var web = client.apps().deployments().withName("web");
    check("apply and wait", () -> web.waitUntilReady(2, MINUTES) != null);
    check("informer", () -> informer.getStore().list().size() == 1);
    var pod = client.pods().withName(informer.getStore().list().get(0).getMetadata().getName());
    check("exec", () -> {
      var out = new ByteArrayOutputStream();
      int code = pod.writingOutput(out).exec("sh", "-c", "echo hi; exit 3").exitCode().get(1, MINUTES);
      return code == 3 && out.toString().equals("hi\n");
    });
    var file = Path.of("/bin/bash");
    check("upload", () -> pod.file("/tmp/file").upload(file));
    check("download", () -> Arrays.equals(pod.file("/tmp/file").read().readAllBytes(), Files.readAllBytes(file)));
    check("port-forward", () -> {
      try (var forward = pod.portForward(8080, InetAddress.getByName("127.0.0.1"), 0)) {
        var page = URI.create("http://127.0.0.1:" + forward.getLocalPort()).toURL().openStream();
        return new String(page.readAllBytes()).contains("hello 1");
      }
    });
    check("follow a log", () -> new Scanner(pod.watchLog().getOutput()).nextLine().contains("response:200"));
    check("edit", () -> pod.edit(it -> it.edit().editMetadata().addToLabels("a", "b").endMetadata().build())
        .getMetadata().getLabels().containsKey("a"));
    check("scale", () -> web.withTimeout(2, MINUTES).scale(2).getStatus().getReplicas() == 2);
    check("evict", () -> pod.evict());
    check("restart", () -> web.rolling().restart().getMetadata().getGeneration() == 3);
    check("custom resources", () -> {
      var definition = client.apiextensions().v1().customResourceDefinitions().load("tests/clients/chart/crds/greetings.yaml");
      definition.create();
      definition.waitUntilCondition(it -> !it.getStatus().getConditions().isEmpty(), 1, MINUTES);
      var greetings = client.genericKubernetesResources("clients.example/v1", "Greeting");
      var made = greetings.resource(new GenericKubernetesResourceBuilder().withApiVersion("clients.example/v1")
          .withKind("Greeting").withNewMetadata().withName("hi").endMetadata().build()).create();
      made.setAdditionalProperty("status", Map.of("seen", true));
      Boolean seen = greetings.resource(made).updateStatus().get("status", "seen");
      return definition.delete().size() == 1 && seen;
    });
    check("leader election", () -> {
      var leads = new CountDownLatch(1);
      client.leaderElector().withConfig(new LeaderElectionConfigBuilder().withName("test")
          .withLock(new LeaseLock(ns, "lead", "me")).withLeaseDuration(Duration.ofSeconds(30))
          .withRenewDeadline(Duration.ofSeconds(20)).withRetryPeriod(Duration.ofSeconds(5))
          .withLeaderCallbacks(new LeaderCallbacks(leads::countDown, () -> {}, name -> {})).build()).build().start();
      return leads.await(1, MINUTES);
    });
    check("delete a collection", () -> "web".equals(client.apps().deployments().delete().get(0).getName()));
    client.namespaces().withName(ns).delete();
    System.exit(failed);
  }
}
