package com.example.shop;

public record OrderPlaced(long orderId, long totalCents) {}
