package dev.unanimo.conformance.spring;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;

@Entity(name = "ConformRow")
@Table(name = "conform_rows")
class Row {
    @Id
    String id;
    int n = 1;
}
