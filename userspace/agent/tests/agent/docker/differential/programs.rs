//! Real programs of Debian under both runtimes. They need more of a runtime than a shell does.

use std::fs;
use std::path::Path;

use shoal_api::{ContainerSpec, Mount, MountType};
use shoal_tests::needs_root;

use super::{Runtimes, images};

const JAVA: &str = r#"cat > Server.java << 'END'
import com.sun.net.httpserver.HttpServer;
import java.net.*;
class Server {
    public static void main(String[] arguments) throws Exception {
        var server = HttpServer.create(new InetSocketAddress(8080), 0);
        server.createContext("/", it -> { it.sendResponseHeaders(204, -1); it.close(); });
        server.start();
        var client = URI.create("http://localhost:8080/").toURL().openConnection();
        System.out.println("status " + ((HttpURLConnection) client).getResponseCode());
        var runtime = Runtime.getRuntime();
        System.out.println(runtime.availableProcessors() + " CPUs, heap " + runtime.maxMemory());
        System.exit(0);
    }
}
END
"#;

const NODE: &str = r#"node -e '
const server = require("http").createServer((_, response) => response.end("hello"));
server.listen(80, async () => {
    console.log(await (await fetch("http://localhost/")).text());
    console.log(require("os").userInfo().username, require("os").cpus().length, "CPUs");
    require("child_process").execSync("kill -s USR2 $PPID");
});
process.on("SIGUSR2", () => process.exit(0));'"#;

const NGINX: &str = r#"echo 'pid /tmp/pid; events {} http { access_log off;
    client_body_temp_path /tmp; proxy_temp_path /tmp; fastcgi_temp_path /tmp;
    uwsgi_temp_path /tmp; scgi_temp_path /tmp;
    server { listen 80; return 200 "hello\n"; } }' > conf
nginx -e /dev/stderr -c /tmp/conf && wget -q -O - http://127.0.0.1/"#;

const POSTGRES: &str = "for dir in /usr/lib/postgresql/*/bin; do PATH=$dir:$PATH; done
initdb -N -A trust -D data > init.log && pg_ctl -s -w -D data -l log -o '-k /tmp' start &&
psql -h 127.0.0.1 -At -c 'select 6 * 7' postgres";

/// The linker of musl starts its C library, which prints its name and exits with 1.
const MUSL: &str = "/usr/lib/*-linux-musl/libc.so 2>&1 | cut -c 1-9";
/// glibc prints its name when its library is run.
#[cfg(target_arch = "x86_64")]
const GLIBC_32: &str = "/usr/lib32/ld-linux.so.2 /usr/lib32/libc.so.6 | cut -c 1-13";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn real_programs_do_the_same() {
    needs_root!();
    let mut runtimes = Runtimes::with(images::debian()).await;
    // The JVM's settings are links to a directory of `/etc`.
    let is_java = |path: &String| path.starts_with("/etc/java-");
    let etc = fs::read_dir("/etc").unwrap().map(|it| it.unwrap().path().display().to_string());
    let shared = Vec::from_iter(etc.filter(is_java).chain(["/usr".to_owned()]));
    let flags = String::from_iter(shared.iter().map(|path| format!("-v {path}:{path}:ro ")));
    let mount = |spec: &mut ContainerSpec| {
        let bind = Mount { r#type: MountType::Bind.into(), read_only: true, ..Mount::default() };
        let of =
            |path: &String| Mount { source: path.clone(), target: path.clone(), ..bind.clone() };
        spec.mounts = shared.iter().map(of).collect();
    };
    let java = Path::new("/usr/bin/javac").canonicalize().unwrap().with_file_name("java");
    let java = format!("{JAVA}{} Server.java", java.display());
    let all = [
        (&*java, "status 204\n"),
        (NODE, "hello\nnobody"),
        (NGINX, "hello\n"),
        (POSTGRES, "42\n"),
        (MUSL, "musl libc"),
        #[cfg(target_arch = "x86_64")]
        (GLIBC_32, "GNU C Library"),
    ];
    for (script, expected) in all {
        let output = runtimes.agree(script, (&flags, &mount)).await;
        assert!(output.starts_with(expected) && output.ends_with("exit: 0"), "{output}");
    }
}
