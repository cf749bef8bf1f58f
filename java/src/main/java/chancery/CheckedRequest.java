package chancery;

import jakarta.servlet.ReadListener;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletInputStream;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.Part;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.Reader;
import java.util.Collection;
import java.util.Enumeration;
import java.util.Map;

/** Checks the caller after each read of the body, which a client could otherwise hold back until after its stop. */
final class CheckedRequest extends HttpServletRequestWrapper {
    private final Caller caller;
    private BufferedReader reader;

    CheckedRequest(HttpServletRequest request, Caller caller) {
        super(request);
        this.caller = caller;
    }

    private <T> T checked(T result) {
        caller.check();
        return result;
    }

    /** Only the first access to a form reads the body. Error pages read parameters too, and must not fail. */
    private <T> T checkedOnce(T result) {
        if (getAttribute(getClass().getName()) != null) {
            return result;
        }
        setAttribute(getClass().getName(), true);
        return checked(result);
    }

    @Override
    public ServletInputStream getInputStream() throws IOException {
        ServletInputStream body = super.getInputStream();
        return new ServletInputStream() {
            @Override
            public int read() throws IOException {
                return checked(body.read());
            }

            @Override
            public int read(byte[] buffer, int offset, int length) throws IOException {
                return checked(body.read(buffer, offset, length));
            }

            @Override
            public boolean isFinished() {
                return body.isFinished();
            }

            @Override
            public boolean isReady() {
                return body.isReady();
            }

            @Override
            public void setReadListener(ReadListener listener) {
                body.setReadListener(listener);
            }

            @Override
            public void close() throws IOException {
                body.close();
            }
        };
    }

    @Override
    public BufferedReader getReader() throws IOException {
        if (reader == null) {
            Reader body = super.getReader();
            reader = new BufferedReader(new Reader() {
                @Override
                public int read(char[] buffer, int offset, int length) throws IOException {
                    return checked(body.read(buffer, offset, length));
                }

                @Override
                public void close() throws IOException {
                    body.close();
                }
            });
        }
        return reader;
    }

    @Override
    public String getParameter(String name) {
        return checkedOnce(super.getParameter(name));
    }

    @Override
    public String[] getParameterValues(String name) {
        return checkedOnce(super.getParameterValues(name));
    }

    @Override
    public Enumeration<String> getParameterNames() {
        return checkedOnce(super.getParameterNames());
    }

    @Override
    public Map<String, String[]> getParameterMap() {
        return checkedOnce(super.getParameterMap());
    }

    @Override
    public Part getPart(String name) throws IOException, ServletException {
        return checked(super.getPart(name));
    }

    @Override
    public Collection<Part> getParts() throws IOException, ServletException {
        return checked(super.getParts());
    }
}
