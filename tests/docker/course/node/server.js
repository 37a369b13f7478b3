// Responds to every request with a greeting and the host name.
const http = require("http");
const os = require("os");

http.createServer((request, response) => response.end(`first ${os.hostname()}`)).listen(8080);
