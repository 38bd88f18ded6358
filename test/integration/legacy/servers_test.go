//go:build linux

package legacy

import "syscall"

// A server describes an application server. Its settings are Debian's defaults or come from the
// server's documentation. Each application reads the request body, appends the query string to the
// file "executed", and responds with 201.
type server struct {
	name     string
	always   bool   // tested even without -all
	requires string // program that must be installed
	// contents by file name; {dir}, {port}, and {root} are expanded in files and commands
	files     map[string]string
	processes []process // the last process accepts client connections
	path      string    // URL path of the application
	graceful  bool      // with keep-alive off, no request fails during a graceful restart
}

// A process describes a server command that runs in the foreground.
type process struct {
	command string         // shell command line
	restart syscall.Signal // triggers a graceful restart; 0 if unsupported
	stop    syscall.Signal
}

const (
	php = `<?php
file_get_contents('php://input');
file_put_contents('{dir}/executed', $_SERVER['QUERY_STRING'] . "\n", FILE_APPEND);
http_response_code(201);
echo 'paid ', $_SERVER['QUERY_STRING'];
`
	wsgi = `import os
executed = os.open("{dir}/executed", os.O_WRONLY | os.O_APPEND)

def application(environ, start_response):
    environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
    query = environ["QUERY_STRING"].encode()
    os.write(executed, query + b"\n")
    body = b"paid " + query
    start_response("201 Created", [("Content-Type", "text/plain"), ("Content-Length", str(len(body)))])
    return [body]
`
	express = `const app = require('express')();
app.use(require('express').json());
app.all('/pay', (req, res) => {
  const query = req.url.split('?')[1];
  require('fs').appendFileSync('{dir}/executed', query + '\n');
  res.status(201).send('paid ' + query);
});
app.listen({port}, '127.0.0.1');
`
	rack = `executed = File.open('{dir}/executed', 'a')
executed.sync = true
run lambda { |env|
  env['rack.input'].read
  executed.write(env['QUERY_STRING'] + "\n")
  [201, { 'Content-Type' => 'text/plain' }, ['paid ' + env['QUERY_STRING']]]
}
`
	jsp = `<%@ page import="java.nio.file.*" %><%
request.getInputStream().readAllBytes();
Files.writeString(Path.of("{dir}/executed"), request.getQueryString() + "\n", StandardOpenOption.APPEND);
response.setStatus(201);
%>paid <%= request.getQueryString() %>`

	// The limits and timeouts come from Debian's apache2.conf and mpm_prefork.conf.
	apache = `ServerRoot {dir}
ServerName localhost
PidFile {dir}/apache.pid
ErrorLog {dir}/log
Listen 127.0.0.1:{port}
LoadModule mpm_prefork_module {root}/usr/lib/apache2/modules/mod_mpm_prefork.so
LoadModule authz_core_module {root}/usr/lib/apache2/modules/mod_authz_core.so
User www-data
Group www-data
KeepAlive On
KeepAliveTimeout 5
MaxKeepAliveRequests 100
StartServers 5
MinSpareServers 5
MaxSpareServers 10
MaxRequestWorkers 150
DocumentRoot {dir}
<FilesMatch "\.php$">
  SetHandler application/x-httpd-php
</FilesMatch>
`
	nginx = `daemon off;
user www-data;
pid {dir}/nginx.pid;
error_log {dir}/log;
events { worker_connections 768; }
http {
  access_log off;
  server {
    listen 127.0.0.1:{port};
    location ~ \.php$ {
      fastcgi_pass unix:{dir}/php.sock;
      include /etc/nginx/fastcgi_params;
      fastcgi_param SCRIPT_FILENAME {dir}$fastcgi_script_name;
    }
  }
}
`
	// Without process_control_timeout, which docs/guides/legacy.md recommends, a reload kills busy
	// workers.
	fpm = `[global]
error_log = {dir}/log
process_control_timeout = 30s
[www]
user = www-data
group = www-data
listen = {dir}/php.sock
listen.owner = www-data
pm = dynamic
pm.max_children = 5
pm.start_servers = 2
pm.min_spare_servers = 1
pm.max_spare_servers = 3
`
	tomcat = `<Server port="-1"><Service name="Catalina">
  <Connector address="127.0.0.1" port="{port}" protocol="HTTP/1.1" connectionTimeout="20000"/>
  <Engine name="Catalina" defaultHost="localhost"><Host name="localhost">
    <Context path="" docBase="{dir}/app" defaultWebXml="/usr/share/tomcat10/etc/web.xml"/>
  </Host></Engine>
</Service></Server>
`
)

var servers = []server{
	{
		name: "Apache with mod_php", always: true, requires: "apache2", path: "/pay.php", graceful: true,
		files:     map[string]string{"apache.conf": apache, "pay.php": php},
		processes: []process{{"apache2 -DFOREGROUND -f {dir}/apache.conf -c \"LoadModule php_module $(echo {root}/usr/lib/apache2/modules/libphp*.so)\"", syscall.SIGUSR1, syscall.SIGWINCH}},
	},
	{
		name: "uWSGI", always: true, requires: "uwsgi-core", path: "/pay", graceful: true,
		files:     map[string]string{"app.py": wsgi},
		processes: []process{{"uwsgi-core --plugins-dir {root}/usr/lib/uwsgi/plugins --plugins python3 --http-socket 127.0.0.1:{port} --master --die-on-term --processes 4 --wsgi-file {dir}/app.py", syscall.SIGHUP, syscall.SIGTERM}},
	},
	{
		name: "uWSGI with its HTTP router", requires: "uwsgi-core", path: "/pay",
		files:     map[string]string{"app.py": wsgi},
		processes: []process{{"uwsgi-core --plugins http,python3 --http 127.0.0.1:{port} --master --die-on-term --processes 4 --wsgi-file {dir}/app.py", syscall.SIGHUP, syscall.SIGTERM}},
	},
	{
		name: "Tomcat", requires: "/usr/share/tomcat10/bin/catalina.sh", path: "/pay.jsp",
		files:     map[string]string{"conf/server.xml": tomcat, "app/pay.jsp": jsp},
		processes: []process{{command: "env CATALINA_HOME=/usr/share/tomcat10 CATALINA_BASE={dir} CATALINA_TMPDIR={dir} sh /usr/share/tomcat10/bin/catalina.sh run", stop: syscall.SIGTERM}},
	},
	{
		name: "gunicorn", requires: "gunicorn", path: "/pay", graceful: true,
		files:     map[string]string{"app.py": wsgi},
		processes: []process{{"gunicorn --chdir {dir} --bind 127.0.0.1:{port} --workers 4 app:application", syscall.SIGHUP, syscall.SIGTERM}},
	},
	{
		name: "gunicorn with threads", requires: "gunicorn", path: "/pay", graceful: true,
		files:     map[string]string{"app.py": wsgi},
		processes: []process{{"gunicorn --chdir {dir} --bind 127.0.0.1:{port} --workers 2 --threads 4 app:application", syscall.SIGHUP, syscall.SIGTERM}},
	},
	{
		name: "Express", requires: "node", path: "/pay",
		files:     map[string]string{"app.js": express},
		processes: []process{{command: "node {dir}/app.js", stop: syscall.SIGTERM}},
	},
	{
		name: "nginx with php-fpm", requires: "nginx", path: "/pay.php", graceful: true,
		files: map[string]string{"nginx.conf": nginx, "fpm.conf": fpm, "pay.php": php},
		processes: []process{
			{"/usr/sbin/php-fpm* -F -y {dir}/fpm.conf", syscall.SIGUSR2, syscall.SIGQUIT},
			{"sh -c 'until [ -S {dir}/php.sock ]; do sleep 0.1; done; exec nginx -c {dir}/nginx.conf'", syscall.SIGHUP, syscall.SIGQUIT},
		},
	},
	{
		name: "Puma", requires: "puma", path: "/pay",
		files:     map[string]string{"config.ru": rack},
		processes: []process{{"puma --dir {dir} --bind tcp://127.0.0.1:{port} {dir}/config.ru", syscall.SIGUSR2, syscall.SIGTERM}},
	},
	{
		name: "Puma without a queue", requires: "puma", path: "/pay", graceful: true,
		files:     map[string]string{"config.ru": rack, "puma.rb": "queue_requests false"},
		processes: []process{{"puma --config {dir}/puma.rb --dir {dir} --bind tcp://127.0.0.1:{port} {dir}/config.ru", syscall.SIGUSR2, syscall.SIGTERM}},
	},
}
